//! Simulates image distribution in whole clusters. The simulation models only the time that each response
//! takes.

use super::*;

const IMAGE: &str = "shop.1";
/// Number of pieces in the simulated image. Each piece is one stripe of blocks and is transferred separately.
const PIECES: usize = 60;
/// Time to send one piece within a zone. A node sends its pieces sequentially.
const SENDING: u64 = 80;
const CROSSING: u64 = 800;

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Sound,
    /// Announces the complete image but sends corrupt blocks.
    Wrong,
    /// Announces the complete image but never sends blocks.
    Mute,
    /// Never responds.
    Dead,
}

#[derive(Default)]
struct Disk {
    has_version: bool,
    has_index: bool,
    have: BTreeSet<usize>,
}

struct Node {
    kind: Kind,
    zone: &'static str,
    exchange: Exchange,
    disk: Disk,
    /// Number of pieces that this node has sent.
    sent: usize,
    /// Time at which this node received its most recent piece.
    complete: u64,
    /// Time at which this node finishes sending the pieces requested so far.
    busy: u64,
}

impl Here for Disk {
    fn wants_version(&self, _: &str, _: &str) -> bool {
        !self.has_version
    }
    fn wants_index(&self) -> Vec<String> {
        Vec::from_iter((self.has_version && !self.has_index).then(|| IMAGE.into()))
    }
    fn wants_blocks(&self) -> Vec<String> {
        Vec::from_iter((self.has_index && self.have.len() < PIECES).then(|| IMAGE.into()))
    }
}

/// A response in transit: arrival time, index of the requesting node, request, outcome and the piece that it
/// carries.
type Flight = (u64, usize, Ask, Came, Option<usize>);

struct World {
    nodes: Vec<Node>,
    now: u64,
    flights: Vec<Flight>,
    random: Random,
    questions: usize,
    /// Number of pieces transferred between zones.
    crossed: usize,
    indexes_crossed: usize,
    link: u64,
}

impl World {
    /// Creates a cluster in which node 0 has the image. The nodes from index `second_zone_start` on are in a
    /// second zone.
    fn new(kinds: &[Kind], far: usize) -> World {
        let node = |(number, kind): (usize, &Kind)| {
            let has_all = number == 0 || matches!(kind, Kind::Wrong | Kind::Mute);
            let mut exchange = Exchange::new(number as u64);
            let others = (0..kinds.len()).filter(|other| *other != number);
            exchange.meet(
                &others
                    .map(|other| (other.to_string(), ([10, 0, 0, other as u8], 8380).into()))
                    .collect(),
            );
            Node {
                kind: *kind,
                zone: if number < far { "east" } else { "west" },
                exchange,
                disk: Disk {
                    has_version: has_all,
                    has_index: has_all,
                    have: (0..PIECES).filter(|_| has_all).collect(),
                },
                sent: 0,
                complete: 0,
                busy: 0,
            }
        };
        World {
            nodes: kinds.iter().enumerate().map(node).collect(),
            now: 1,
            flights: Vec::new(),
            random: Random::new(5),
            questions: 0,
            crossed: 0,
            indexes_crossed: 0,
            link: 0,
        }
    }

    fn ask(&mut self) {
        let mut asked = Vec::new();
        for (number, node) in self
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, node)| node.kind != Kind::Dead)
        {
            let tenths = (node.disk.have.len() * 10 / PIECES) as f64 / 10.0;
            node.exchange.set_ours(News {
                machine: number.to_string(),
                zone: node.zone.into(),
                takes: ["shop".to_string()].into(),
                versions: node
                    .disk
                    .has_version
                    .then(|| ("shop/v1".into(), "d".into()))
                    .into_iter()
                    .collect(),
                images: node
                    .disk
                    .have
                    .first()
                    .map(|_| (IMAGE.into(), tenths.max(0.01)))
                    .into_iter()
                    .collect(),
                ..News::default()
            });
            asked.extend(
                node.exchange
                    .next(&node.disk, self.now)
                    .into_iter()
                    .map(|ask| (number, ask)),
            );
        }
        for (number, ask) in asked {
            self.questions += 1;
            let at = self.now + self.random.between(1, 10);
            let of: usize = ask.machine().parse().unwrap();
            let (at, came, piece) = match (&ask, self.nodes[of].kind) {
                (_, Kind::Dead) | (Ask::Blocks(..), Kind::Mute) => (at + 5000, Came::Silence, None),
                (Ask::Blocks(..), Kind::Wrong) => (at, Came::Wrong, None),
                (Ask::Blocks(.., share), _) => self.send(of, number, *share, at),
                _ => (at, Came::Good, None),
            };
            self.indexes_crossed +=
                usize::from(matches!(ask, Ask::Index(..)) && self.nodes[of].zone != self.nodes[number].zone);
            self.flights.push((at, number, ask, came, piece));
        }
    }

    fn send(&mut self, from: usize, to: usize, share: Share, at: u64) -> (u64, Came, Option<usize>) {
        let missing = (0..PIECES).filter(|piece| !self.nodes[to].disk.have.contains(piece));
        let mut useful = share.among(missing.map(|piece| piece * STRIPE).collect());
        useful.retain(|block| self.nodes[from].disk.have.contains(&(block / STRIPE)));
        let Some(block) = useful.get(self.random.between(0, useful.len() as u64) as usize) else {
            return (at, Came::Nothing, None);
        };
        let (line, time) = match share.is_far {
            true => (&mut self.link, CROSSING),
            false => (&mut self.nodes[from].busy, SENDING),
        };
        if *line > self.now + 4 * time {
            return (at, Came::Busy, None);
        }
        *line = at.max(*line) + time;
        let at = *line;
        self.nodes[from].sent += 1;
        self.crossed += usize::from(share.is_far);
        (at, Came::Good, Some(block / STRIPE))
    }

    fn arrive(&mut self, (_, number, ask, came, piece): Flight) {
        let of: usize = ask.machine().parse().unwrap();
        let (ours, theirs) = (
            self.nodes[number].exchange.ours().clone(),
            self.nodes[of].exchange.ours().clone(),
        );
        let node = &mut self.nodes[number];
        node.exchange.done(&ask, came, self.now);
        match (ask, came) {
            (Ask::News(..), Came::Good) => {
                node.exchange.heard(theirs);
                self.nodes[of].exchange.heard(ours);
            }
            (Ask::Version(..), Came::Good) => node.disk.has_version = true,
            (Ask::Index(..), Came::Good) => node.disk.has_index = true,
            (Ask::Blocks(..), Came::Good) => {
                node.disk.have.extend(piece);
                node.complete = self.now;
            }
            _ => {}
        }
    }

    /// Runs the simulation until no event is pending or the time `end_time` is reached.
    fn run(&mut self, longest: u64) {
        loop {
            self.ask();
            let answers = self.flights.iter().map(|(at, ..)| *at);
            let alive = self.nodes.iter().filter(|node| node.kind != Kind::Dead);
            let timers = alive.filter_map(|node| node.exchange.deadline());
            let Some(next) = answers.chain(timers).min().filter(|at| *at < longest) else {
                return;
            };
            self.now = next;
            let due: Vec<Flight>;
            (due, self.flights) = std::mem::take(&mut self.flights)
                .into_iter()
                .partition(|(at, ..)| *at <= next);
            due.into_iter().for_each(|flight| self.arrive(flight));
        }
    }

    /// Returns the time at which the last healthy node completed the image.
    fn took(&self) -> u64 {
        let sound = self.nodes.iter().filter(|node| node.kind == Kind::Sound);
        sound
            .inspect(|node| assert_eq!(node.disk.have.len(), PIECES))
            .map(|node| node.complete)
            .max()
            .unwrap()
    }
}

#[test]
fn an_image_gets_everywhere_and_then_nothing_is_said() {
    let mut world = World::new(&[Kind::Sound; 30], 30);
    world.run(600_000);
    // Distribution should take about as long as sending the image to two nodes sequentially.
    let (most, copy) = (
        world.nodes.iter().map(|node| node.sent).max().unwrap(),
        PIECES as u64 * SENDING,
    );
    assert!(
        most < 3 * PIECES,
        "one machine has sent {most} of {PIECES} pieces"
    );
    assert!(
        world.took() < 2 * copy + 1000,
        "{} ms, one copy takes {copy} ms",
        world.took()
    );
    let questions = world.questions;
    world.now += 3_600_000;
    world.run(u64::MAX);
    assert_eq!(world.questions, questions);
    assert!(world.nodes.iter().all(|node| node.exchange.deadline().is_none()));
}

#[test]
fn machines_that_are_dead_lie_or_send_nothing_stop_no_other() {
    let mut world = World::new(
        &[
            Kind::Sound,
            Kind::Wrong,
            Kind::Dead,
            Kind::Mute,
            Kind::Sound,
            Kind::Sound,
        ],
        6,
    );
    world.run(60_000);
    assert!(world.took() < 20_000, "{}", world.took());
    let named: Vec<String> = world.nodes[4].exchange.distrusted().collect();
    assert!(named[0].starts_with("1 sent corrupt data"), "{named:?}");
}

#[test]
fn a_machine_that_only_tells_of_blocks_is_named() {
    let mut world = World::new(&[Kind::Mute, Kind::Sound], 2);
    world.run(40_000);
    let named: Vec<String> = world.nodes[1].exchange.distrusted().collect();
    assert!(
        matches!(&named[..], [one] if one.starts_with("0 announces image blocks")),
        "{named:?}"
    );
}

#[test]
fn a_machine_that_comes_back_gets_what_it_has_missed() {
    let mut world = World::new(&[Kind::Sound, Kind::Sound, Kind::Dead], 3);
    world.run(10_000);
    assert!(world.took() < 10_000 && world.nodes[2].disk.have.is_empty());
    world.nodes[2].kind = Kind::Sound;
    let back = world.now;
    world.run(back + 120_000);
    assert!(world.took() < back + 10_000);
}

#[test]
fn each_piece_crosses_the_link_between_two_zones_once() {
    let mut world = World::new(&[Kind::Sound; 10], 5);
    world.run(600_000);
    assert_eq!((world.crossed, world.indexes_crossed), (PIECES, 1));
    let link = PIECES as u64 * CROSSING;
    assert!(
        world.took() < link + link / 10,
        "{} ms, the link takes {link}",
        world.took()
    );
    let near = world.nodes[..5].iter().map(|node| node.complete).max().unwrap();
    assert!(
        near < 3 * PIECES as u64 * SENDING,
        "the slow link has held up the near zone: {near} ms"
    );
}

#[test]
fn what_a_zone_has_is_not_fetched_from_another_one() {
    let mut world = World::new(&[Kind::Sound; 3], 1);
    world.nodes[2].disk = Disk {
        has_version: true,
        has_index: true,
        have: (4..PIECES).collect(),
    };
    world.run(600_000);
    assert!(
        world.took() < 20_000 && world.crossed <= 6,
        "{} pieces",
        world.crossed
    );
}

#[test]
fn a_zone_does_without_its_machine_that_dies() {
    let mut world = World::new(&[Kind::Sound; 4], 1);
    world.run(10_000);
    world.nodes[1].kind = Kind::Dead;
    world.run(600_000);
    assert!(world.took() < 2 * PIECES as u64 * CROSSING, "{}", world.took());
}
