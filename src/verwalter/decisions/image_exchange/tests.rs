//! Simulates image distribution in whole clusters. The simulation models only the time that each response
//! takes.

use super::*;
use crate::election::timing::random_duration;

const IMAGE: &str = "shop.1";
/// Number of pieces in the simulated image. Each piece stands for `BLOCKS_PER_STRIPE` consecutive blocks and
/// is transferred separately.
const PIECE_COUNT: usize = 60;
/// Time to send one piece within a zone. A node sends its pieces sequentially.
const SAME_ZONE_SEND_TIME: Duration = Duration::from_millis(80);
const CROSS_ZONE_SEND_TIME: Duration = Duration::from_millis(800);

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

#[derive(Clone, Copy, PartialEq)]
enum SimulatedImagePeerBehavior {
    Healthy,
    /// The simulated node announces the complete image but sends corrupt blocks.
    Corrupt,
    /// The simulated node announces the complete image but never sends blocks.
    Withholding,
    /// The simulated node never responds.
    Dead,
}

#[derive(Default)]
struct SimulatedImageStore {
    has_version: bool,
    has_index: bool,
    pieces: BTreeSet<usize>,
}

struct SimulatedImageTransferNode {
    kind: SimulatedImagePeerBehavior,
    zone: &'static str,
    exchange: ImageTransferStateMachine,
    disk: SimulatedImageStore,
    /// Number of image pieces that this simulated node has sent.
    sent: usize,
    /// Time at which this node received its most recent piece.
    last_received_at: MonotonicTime,
    /// Time at which this node finishes sending the pieces requested so far.
    busy_until: MonotonicTime,
}

impl MissingImagePartsLookup for SimulatedImageStore {
    fn needs_manifest(&self, _: &str, _: &str) -> bool {
        !self.has_version
    }
    fn images_missing_index(&self) -> Vec<String> {
        Vec::from_iter((self.has_version && !self.has_index).then(|| IMAGE.into()))
    }
    fn images_missing_blocks(&self) -> Vec<String> {
        Vec::from_iter((self.has_index && self.pieces.len() < PIECE_COUNT).then(|| IMAGE.into()))
    }
}

/// A simulated response in transit. The fields are the arrival time, the index of the requesting node, the
/// request, its outcome, and the number of the image piece that the response carries.
type InFlightResponse = (
    MonotonicTime,
    usize,
    ImageTransferPeerRequest,
    ImagePeerRequestResult,
    Option<usize>,
);

struct ImageTransferSimulation {
    nodes: Vec<SimulatedImageTransferNode>,
    now: MonotonicTime,
    in_flight: Vec<InFlightResponse>,
    random: SeededRng,
    request_count: usize,
    /// Number of image pieces that were transferred between availability zones.
    cross_zone_pieces: usize,
    cross_zone_indexes: usize,
    link_busy_until: MonotonicTime,
}

impl ImageTransferSimulation {
    /// Creates a cluster in which node 0 has the image. The nodes from index `second_zone_start` on are in a
    /// second zone.
    fn new(kinds: &[SimulatedImagePeerBehavior], second_zone_start: usize) -> ImageTransferSimulation {
        let node = |(number, kind): (usize, &SimulatedImagePeerBehavior)| {
            let has_all = number == 0
                || matches!(
                    kind,
                    SimulatedImagePeerBehavior::Corrupt | SimulatedImagePeerBehavior::Withholding
                );
            let mut exchange = ImageTransferStateMachine::new(number as u64);
            let others = (0..kinds.len()).filter(|other| *other != number);
            exchange.set_peers(
                &others
                    .map(|other| (other.to_string(), ([10, 0, 0, other as u8], 8380).into()))
                    .collect(),
            );
            SimulatedImageTransferNode {
                kind: *kind,
                zone: if number < second_zone_start {
                    "east"
                } else {
                    "west"
                },
                exchange,
                disk: SimulatedImageStore {
                    has_version: has_all,
                    has_index: has_all,
                    pieces: (0..PIECE_COUNT).filter(|_| has_all).collect(),
                },
                sent: 0,
                last_received_at: MonotonicTime::ZERO,
                busy_until: MonotonicTime::ZERO,
            }
        };
        ImageTransferSimulation {
            nodes: kinds.iter().enumerate().map(node).collect(),
            now: at(1),
            in_flight: Vec::new(),
            random: SeededRng::new(5),
            request_count: 0,
            cross_zone_pieces: 0,
            cross_zone_indexes: 0,
            link_busy_until: MonotonicTime::ZERO,
        }
    }

    fn send_requests(&mut self) {
        let mut requests = Vec::new();
        for (number, node) in self
            .nodes
            .iter_mut()
            .enumerate()
            .filter(|(_, node)| node.kind != SimulatedImagePeerBehavior::Dead)
        {
            let tenths = (node.disk.pieces.len() * 10 / PIECE_COUNT) as f64 / 10.0;
            node.exchange.set_announcement(NodeReleaseAnnouncement {
                node: number.to_string(),
                zone: node.zone.into(),
                accepted_applications: ["shop".to_string()].into(),
                versions: node
                    .disk
                    .has_version
                    .then(|| ("shop/v1".into(), "d".into()))
                    .into_iter()
                    .collect(),
                images: node
                    .disk
                    .pieces
                    .first()
                    .map(|_| (IMAGE.into(), tenths.max(0.01)))
                    .into_iter()
                    .collect(),
                ..NodeReleaseAnnouncement::default()
            });
            requests.extend(
                node.exchange
                    .next_requests(&node.disk, self.now)
                    .into_iter()
                    .map(|request| (number, request)),
            );
        }
        for (number, request) in requests {
            self.request_count += 1;
            let at = self.now + random_duration(&mut self.random, (ms(1), ms(10)));
            let peer: usize = request.peer_name().parse().unwrap();
            let (at, outcome, piece) = match (&request, self.nodes[peer].kind) {
                (_, SimulatedImagePeerBehavior::Dead)
                | (ImageTransferPeerRequest::Blocks(..), SimulatedImagePeerBehavior::Withholding) => {
                    (at + ms(5000), ImagePeerRequestResult::Unreachable, None)
                }
                (ImageTransferPeerRequest::Blocks(..), SimulatedImagePeerBehavior::Corrupt) => {
                    (at, ImagePeerRequestResult::Corrupt, None)
                }
                (ImageTransferPeerRequest::Blocks(.., share), _) => self.send(peer, number, *share, at),
                _ => (at, ImagePeerRequestResult::Success, None),
            };
            self.cross_zone_indexes += usize::from(
                matches!(request, ImageTransferPeerRequest::Index(..))
                    && self.nodes[peer].zone != self.nodes[number].zone,
            );
            self.in_flight.push((at, number, request, outcome, piece));
        }
    }

    fn send(
        &mut self,
        from: usize,
        to: usize,
        share: ImageBlockShard,
        at: MonotonicTime,
    ) -> (MonotonicTime, ImagePeerRequestResult, Option<usize>) {
        let missing = (0..PIECE_COUNT).filter(|piece| !self.nodes[to].disk.pieces.contains(piece));
        let mut useful = share.select_blocks(missing.map(|piece| piece * BLOCKS_PER_STRIPE).collect());
        useful.retain(|block| {
            self.nodes[from]
                .disk
                .pieces
                .contains(&(block / BLOCKS_PER_STRIPE))
        });
        let Some(block) = useful.get(self.random.between(0, useful.len() as u64) as usize) else {
            return (at, ImagePeerRequestResult::NotAvailable, None);
        };
        let (busy_until, time) = if share.is_cross_zone {
            (&mut self.link_busy_until, CROSS_ZONE_SEND_TIME)
        } else {
            (&mut self.nodes[from].busy_until, SAME_ZONE_SEND_TIME)
        };
        if *busy_until > self.now + 4 * time {
            return (at, ImagePeerRequestResult::Busy, None);
        }
        *busy_until = at.max(*busy_until) + time;
        let at = *busy_until;
        self.nodes[from].sent += 1;
        self.cross_zone_pieces += usize::from(share.is_cross_zone);
        (
            at,
            ImagePeerRequestResult::Success,
            Some(block / BLOCKS_PER_STRIPE),
        )
    }

    fn deliver(&mut self, (_, number, request, outcome, piece): InFlightResponse) {
        let peer: usize = request.peer_name().parse().unwrap();
        let (ours, theirs) = (
            self.nodes[number].exchange.local_announcement().clone(),
            self.nodes[peer].exchange.local_announcement().clone(),
        );
        let node = &mut self.nodes[number];
        node.exchange.complete_request(&request, outcome, self.now);
        match (request, outcome) {
            (ImageTransferPeerRequest::Announce(..), ImagePeerRequestResult::Success) => {
                node.exchange.receive_announcement(theirs);
                self.nodes[peer].exchange.receive_announcement(ours);
            }
            (ImageTransferPeerRequest::Manifest(..), ImagePeerRequestResult::Success) => {
                node.disk.has_version = true
            }
            (ImageTransferPeerRequest::Index(..), ImagePeerRequestResult::Success) => {
                node.disk.has_index = true
            }
            (ImageTransferPeerRequest::Blocks(..), ImagePeerRequestResult::Success) => {
                node.disk.pieces.extend(piece);
                node.last_received_at = self.now;
            }
            _ => {}
        }
    }

    /// Runs the simulation until no event is pending or the time `end_time` is reached.
    fn run(&mut self, end_time: MonotonicTime) {
        loop {
            self.send_requests();
            let responses = self.in_flight.iter().map(|(at, ..)| *at);
            let alive = self
                .nodes
                .iter()
                .filter(|node| node.kind != SimulatedImagePeerBehavior::Dead);
            let timers = alive.filter_map(|node| node.exchange.deadline());
            let Some(next) = responses.chain(timers).min().filter(|at| *at < end_time) else {
                return;
            };
            self.now = next;
            let due: Vec<InFlightResponse>;
            (due, self.in_flight) = std::mem::take(&mut self.in_flight)
                .into_iter()
                .partition(|(at, ..)| *at <= next);
            due.into_iter().for_each(|flight| self.deliver(flight));
        }
    }

    /// Returns the time from the start of the simulation until the last healthy node completed the image.
    fn completion_time(&self) -> Duration {
        let healthy = self
            .nodes
            .iter()
            .filter(|node| node.kind == SimulatedImagePeerBehavior::Healthy);
        healthy
            .inspect(|node| assert_eq!(node.disk.pieces.len(), PIECE_COUNT))
            .map(|node| node.last_received_at)
            .max()
            .unwrap()
            .duration_since(MonotonicTime::ZERO)
    }
}

#[test]
fn image_reaches_all_nodes_and_traffic_stops() {
    let mut world = ImageTransferSimulation::new(&[SimulatedImagePeerBehavior::Healthy; 30], 30);
    world.run(at(600_000));
    // Distribution should take about as long as sending the image to two nodes sequentially.
    let (max_sent, copy_time) = (
        world.nodes.iter().map(|node| node.sent).max().unwrap(),
        PIECE_COUNT as u32 * SAME_ZONE_SEND_TIME,
    );
    assert!(
        max_sent < 3 * PIECE_COUNT,
        "one machine has sent {max_sent} of {PIECE_COUNT} pieces"
    );
    assert!(
        world.completion_time() < 2 * copy_time + ms(1000),
        "{:?}, one copy takes {copy_time:?}",
        world.completion_time()
    );
    let requests_before = world.request_count;
    world.now += ms(3_600_000);
    world.run(MonotonicTime::MAX);
    assert_eq!(world.request_count, requests_before);
    assert!(world.nodes.iter().all(|node| node.exchange.deadline().is_none()));
}

#[test]
fn faulty_peers_do_not_block_distribution() {
    let mut world = ImageTransferSimulation::new(
        &[
            SimulatedImagePeerBehavior::Healthy,
            SimulatedImagePeerBehavior::Corrupt,
            SimulatedImagePeerBehavior::Dead,
            SimulatedImagePeerBehavior::Withholding,
            SimulatedImagePeerBehavior::Healthy,
            SimulatedImagePeerBehavior::Healthy,
        ],
        6,
    );
    world.run(at(60_000));
    assert!(
        world.completion_time() < ms(20_000),
        "{:?}",
        world.completion_time()
    );
    let bans: Vec<String> = world.nodes[4].exchange.ban_messages().collect();
    assert!(bans[0].starts_with("1 sent corrupt data"), "{bans:?}");
}

#[test]
fn peer_that_withholds_blocks_is_banned() {
    let mut world = ImageTransferSimulation::new(
        &[
            SimulatedImagePeerBehavior::Withholding,
            SimulatedImagePeerBehavior::Healthy,
        ],
        2,
    );
    world.run(at(40_000));
    let bans: Vec<String> = world.nodes[1].exchange.ban_messages().collect();
    assert!(
        matches!(&bans[..], [one] if one.starts_with("0 announces image blocks")),
        "{bans:?}"
    );
}

#[test]
fn recovered_node_catches_up() {
    let mut world = ImageTransferSimulation::new(
        &[
            SimulatedImagePeerBehavior::Healthy,
            SimulatedImagePeerBehavior::Healthy,
            SimulatedImagePeerBehavior::Dead,
        ],
        3,
    );
    world.run(at(10_000));
    assert!(world.completion_time() < ms(10_000) && world.nodes[2].disk.pieces.is_empty());
    world.nodes[2].kind = SimulatedImagePeerBehavior::Healthy;
    let recovered_at = world.now;
    world.run(recovered_at + ms(120_000));
    assert!(at(0) + world.completion_time() < recovered_at + ms(10_000));
}

#[test]
fn each_piece_crosses_the_link_between_two_zones_once() {
    let mut world = ImageTransferSimulation::new(&[SimulatedImagePeerBehavior::Healthy; 10], 5);
    world.run(at(600_000));
    assert_eq!(
        (world.cross_zone_pieces, world.cross_zone_indexes),
        (PIECE_COUNT, 1)
    );
    let link = PIECE_COUNT as u32 * CROSS_ZONE_SEND_TIME;
    assert!(
        world.completion_time() < link + link / 10,
        "{:?}, the link takes {link:?}",
        world.completion_time()
    );
    let near = world.nodes[..5]
        .iter()
        .map(|node| node.last_received_at)
        .max()
        .unwrap();
    assert!(
        near < at(0) + 3 * PIECE_COUNT as u32 * SAME_ZONE_SEND_TIME,
        "the slow link has held up the near zone: {near:?}"
    );
}

#[test]
fn blocks_available_in_zone_are_not_fetched_across_zones() {
    let mut world = ImageTransferSimulation::new(&[SimulatedImagePeerBehavior::Healthy; 3], 1);
    world.nodes[2].disk = SimulatedImageStore {
        has_version: true,
        has_index: true,
        pieces: (4..PIECE_COUNT).collect(),
    };
    world.run(at(600_000));
    assert!(
        world.completion_time() < ms(20_000) && world.cross_zone_pieces <= 6,
        "{} pieces",
        world.cross_zone_pieces
    );
}

#[test]
fn zone_completes_download_after_one_of_its_nodes_dies() {
    let mut world = ImageTransferSimulation::new(&[SimulatedImagePeerBehavior::Healthy; 4], 1);
    world.run(at(10_000));
    world.nodes[1].kind = SimulatedImagePeerBehavior::Dead;
    world.run(at(600_000));
    assert!(
        world.completion_time() < 2 * PIECE_COUNT as u32 * CROSS_ZONE_SEND_TIME,
        "{:?}",
        world.completion_time()
    );
}
