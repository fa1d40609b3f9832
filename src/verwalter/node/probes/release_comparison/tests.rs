use serde_json::json;

use super::*;

const RELEASE_SECOND: u64 = 1000;
const WATCH: RequestWatch = RequestWatch {
    baseline_at: UnixTime::ZERO,
    since: UnixTime::ZERO,
};

#[derive(Clone, Copy)]
struct Visit {
    client: u8,
    protocol: &'static str,
    path: &'static str,
    status: u16,
    secs: f64,
}

fn get(path: &'static str, status: u16) -> Visit {
    Visit {
        client: 1,
        protocol: "HTTP/2.0",
        path,
        status,
        secs: 0.01,
    }
}

fn abandon(path: &'static str, secs: f64) -> Visit {
    Visit { secs, ..get(path, 0) }
}

fn by_three_clients(visit: Visit) -> Vec<Visit> {
    (1..=3).map(|client| Visit { client, ..visit }).collect()
}

struct Site {
    comparison: ReleaseComparison,
    second: u64,
}

impl Site {
    /// Serves the same requests in each round for a minute, and then starts a release.
    fn released_after(visits: &[Visit]) -> Site {
        let mut site = Site {
            comparison: ReleaseComparison::default(),
            second: RELEASE_SECOND,
        };
        site.serve(60, visits);
        site.set_watch(WATCH);
        site
    }

    fn set_watch(&mut self, watch: RequestWatch) {
        self.comparison
            .set_watch(Some(watch), UnixTime::from_millis(self.second * 1000));
    }

    fn log(&mut self, visit: Visit, second: f64) {
        let request = json!({
            "remote_ip": format!("192.0.2.{}", visit.client), "proto": visit.protocol, "method": "GET",
            "host": "shop.test", "uri": visit.path,
        });
        let line = json!({"ts": second, "request": request, "duration": visit.secs, "size": 0, "status": visit.status});
        let now = MonotonicTime::from_millis((self.second + 2) * 1000);
        self.comparison
            .observe(&LoggedRequest::parse(&line.to_string()).unwrap(), now);
    }

    fn finish_round(&mut self, discards_failures: bool) {
        self.second += 2;
        let now = ClockReading {
            monotonic: MonotonicTime::from_millis(self.second * 1000),
            wall: UnixTime::from_millis(self.second * 1000),
        };
        self.comparison.finish_round(discards_failures, now);
    }

    /// Returns the last report, or an empty one.
    fn serve(&mut self, secs: u64, visits: &[Visit]) -> ReleaseRequests {
        for _ in 0..secs / 2 {
            for (number, visit) in visits.iter().enumerate() {
                self.log(*visit, self.second as f64 + 1.0 + number as f64 / 100.0);
            }
            self.finish_round(false);
        }
        self.comparison.report().unwrap_or_default()
    }
}

#[test]
fn a_page_that_stops_working_is_conclusive_even_with_one_visitor() {
    let report = Site::released_after(&[get("/", 200)]).serve(12, &[get("/", 500)]);
    assert!(report.is_conclusive && report.is_ongoing);
    assert_eq!(
        (report.before.failure_percent(), report.after.failure_percent()),
        (0, 100)
    );
    assert_eq!((report.after.failures, report.failing_secs), (6, 10));
}

#[test]
fn a_hanging_page_fails_with_every_protocol_and_version_of_caddy() {
    for (protocol, status) in [("HTTP/1.1", 0), ("HTTP/2.0", 0), ("HTTP/2.0", 499)] {
        let mut site = Site::released_after(&[Visit {
            protocol,
            ..get("/", 200)
        }]);
        let report = site.serve(
            20,
            &[Visit {
                protocol,
                status,
                ..abandon("/", 10.0)
            }],
        );
        // The first requests began before the release.
        assert_eq!(
            (report.after.failures, report.waited_secs, report.is_conclusive),
            (5, 50, true)
        );
    }
}

#[test]
fn steady_traffic_that_stops_during_a_release_may_be_hanging() {
    let mut site = Site::released_after(&[get("/", 200)]);
    site.serve(2, &[get("/", 200)]);
    assert!(site.serve(2, &[]).is_ongoing);
    assert!(!site.serve(12, &[get("/", 200)]).is_ongoing);
    assert!(site.serve(32, &[]).is_ongoing);
    assert!(!site.serve(2, &[]).is_ongoing);
    // Neither a single visitor nor one who has left before the release is steady traffic.
    site.serve(8, &[get("/", 200)]);
    assert!(!site.serve(2, &[]).is_ongoing);
    assert!(!Site::released_after(&[get("/", 200)]).serve(2, &[]).is_ongoing);
}

#[test]
fn a_hang_continues_between_the_timeouts_of_its_clients() {
    let mut site = Site::released_after(&[get("/", 200)]);
    site.serve(2, &[get("/", 200)]);
    for round in 0..4 {
        assert!(site.serve(14, &[]).is_ongoing, "round {round}");
        site.serve(2, &by_three_clients(abandon("/", 15.0)));
    }
    assert!(!site.serve(30, &[]).is_ongoing);
}

#[test]
fn a_busy_site_that_hangs_is_noticed_within_a_round_despite_an_earlier_gap() {
    let mut site = Site::released_after(&[]);
    // The third round has no request, and the responses end 0.4 seconds into the last one.
    for requests in [10, 10, 0, 10, 10, 10, 3] {
        assert_eq!(site.comparison.report(), None);
        for number in 0..requests {
            site.log(get("/", 200), site.second as f64 + f64::from(number) / 5.0);
        }
        site.finish_round(false);
    }
    assert!(site.comparison.report().unwrap().is_ongoing);
}

#[test]
fn harmless_traffic_causes_no_report() {
    let long_poll = Visit {
        secs: 25.0,
        ..get("/poll", 200)
    };
    let [handshake, websocket] = [get("/socket", 200), abandon("/socket", 20.0)].map(|visit| Visit {
        protocol: "HTTP/1.1",
        ..visit
    });
    for (name, before, after) in [
        ("no visitors", vec![], vec![]),
        (
            "a scanner",
            vec![get("/", 200)],
            by_three_clients(get("/new", 500)),
        ),
        (
            "an old error",
            vec![get("/", 200), get("/old", 500)],
            vec![get("/old", 500)],
        ),
        (
            "client errors",
            vec![get("/", 200)],
            by_three_clients(get("/", 404)),
        ),
        (
            "impatient visitors",
            vec![get("/", 200)],
            by_three_clients(abandon("/", 4.0)),
        ),
        (
            "long polling",
            vec![long_poll],
            by_three_clients(abandon("/poll", 24.0)),
        ),
        (
            "a poll without a response",
            vec![abandon("/poll", 30.0)],
            vec![abandon("/poll", 30.0)],
        ),
        ("WebSockets", vec![handshake], vec![handshake, websocket]),
    ] {
        assert_eq!(
            Site::released_after(&before).serve(60, &after),
            ReleaseRequests::default(),
            "{name}"
        );
    }
}

#[test]
fn one_client_that_repeats_a_failing_query_is_not_conclusive_while_the_page_works() {
    let mut site = Site::released_after(&[get("/search", 200)]);
    let visits = [get("/search", 500), get("/search", 500), get("/search", 200)];
    let report = site.serve(60, &visits);
    assert!(report.is_ongoing && !report.is_conclusive);
    assert!(site.serve(22, &visits[..2]).is_conclusive);

    let mut visits = by_three_clients(get("/search", 500));
    visits.push(get("/search", 200));
    assert!(
        Site::released_after(&[get("/search", 200)])
            .serve(4, &visits)
            .is_conclusive
    );
}

#[test]
fn the_maintenance_mode_of_the_application_is_not_conclusive() {
    let report = Site::released_after(&[get("/", 200)]).serve(60, &by_three_clients(get("/", 503)));
    assert!(report.is_ongoing && !report.is_conclusive);
}

#[test]
fn an_outage_is_the_baseline_until_it_ends() {
    let pages = |status| ["/a", "/b", "/c"].map(|path| get(path, status));
    let next = RequestWatch {
        baseline_at: UnixTime::from_millis(1),
        ..WATCH
    };
    for (recovery_secs, percent) in [(0, 100), (8, 0)] {
        let mut site = Site::released_after(&pages(200));
        site.serve(2, &pages(500));
        site.serve(recovery_secs, &pages(200));
        site.set_watch(next);
        let report = site.serve(12, &pages(500));
        assert_eq!((report.watch, report.before.failure_percent()), (next, percent));
    }
}

#[test]
fn a_broken_page_hides_no_new_failure() {
    let mut site = Site::released_after(&[get("/", 200), get("/old", 200)]);
    site.serve(200, &[get("/", 200), get("/old", 500)]);
    site.set_watch(RequestWatch {
        baseline_at: UnixTime::from_millis(1),
        ..WATCH
    });
    assert_eq!(
        site.serve(20, &[get("/", 200), get("/old", 500)]),
        ReleaseRequests::default()
    );
    let report = site.serve(12, &[get("/", 500), get("/old", 500)]);
    assert_eq!((report.before.failure_percent(), report.after.failures), (1, 6));
}

#[test]
fn the_log_is_split_at_the_start_of_the_release_even_within_a_round() {
    let mut site = Site::released_after(&[]);
    let start = site.second as f64;
    site.log(get("/", 200), start - 0.5);
    (1..=4).for_each(|tenths| site.log(get("/", 500), start + f64::from(tenths) / 10.0));
    site.finish_round(false);
    assert_eq!(site.comparison.report().unwrap().after.failures, 4);
}

#[test]
fn a_restarted_count_forgets_the_failures_but_not_that_they_continue() {
    let restarts: [fn(&mut Site); 2] = [
        |site| {
            site.set_watch(RequestWatch {
                since: UnixTime::from_millis(1),
                ..WATCH
            })
        },
        |site| site.finish_round(true),
    ];
    for restart in restarts {
        let mut site = Site::released_after(&[get("/", 200)]);
        site.serve(20, &[get("/", 500)]);
        restart(&mut site);
        let report = site.serve(2, &[]);
        assert_eq!((report.after.failures, report.is_ongoing), (0, true));
        assert_eq!(site.serve(10, &[get("/", 200)]), ReleaseRequests::default());
    }
}

#[test]
fn a_crawler_does_not_displace_a_page_with_visitors() {
    let mut site = Site::released_after(&[]);
    for number in 0..3000 {
        let path = if number % 100 == 0 {
            "/"
        } else {
            format!("/{number}").leak()
        };
        site.log(get(path, 200), f64::from(number) / 100.0);
    }
    assert_eq!(site.serve(2, &[get("/", 500)]).after.failures, 1);
}

#[test]
fn pages_with_new_ids_count_if_similar_pages_have_worked() {
    let orders = |ids: std::ops::Range<u32>, status| {
        Vec::from_iter(ids.map(|id| get(format!("/orders/{id}").leak(), status)))
    };
    let mut site = Site::released_after(&[orders(0..4, 200), vec![get("/", 200)]].concat());
    let report = site.serve(12, &[orders(4..8, 500), vec![get("/", 200)]].concat());
    assert_eq!((report.after.failure_percent(), report.is_conclusive), (80, true));

    for (before, after) in [
        (
            orders(0..4, 200),
            vec![get("/legacy/1", 500), get("/orders/1/print", 500)],
        ),
        (
            [orders(0..4, 200), orders(4..8, 500)].concat(),
            orders(8..12, 500),
        ),
    ] {
        assert_eq!(
            Site::released_after(&before).serve(60, &after),
            ReleaseRequests::default()
        );
    }
}

impl Site {
    /// Returns the conclusive broken pages as "PAGE STATUS".
    fn broken(&self) -> Vec<String> {
        let pages = self
            .comparison
            .broken_pages()
            .into_iter()
            .filter(|page| page.is_conclusive);
        pages
            .map(|page| format!("{} {}", page.page, page.status))
            .collect()
    }

    /// Serves each request after a pause.
    fn serve_slowly(&mut self, pause_secs: u64, visits: &[Visit]) {
        for visit in visits {
            self.serve(pause_secs, &[]);
            self.serve(2, &[*visit]);
        }
    }
}

fn all(paths: &[&'static str], status: u16) -> Vec<Visit> {
    paths.iter().map(|path| get(path, status)).collect()
}

const SHOP: [&str; 10] = [
    "/",
    "/cart",
    "/items/1",
    "/items/2",
    "/blog/first-post",
    "/blog/second-post",
    "/tags/red",
    "/tags/blue",
    "/tags/green",
    "/app.3f2a1b9c.js",
];

#[test]
fn three_failures_of_a_page_that_worked_are_reported_on_a_quiet_site() {
    for (visits, expected) in [
        (all(&["/cart"; 3], 404), "GET /cart 404"),
        (all(&["/cart"; 3], 500), "GET /cart 500"),
        (vec![abandon("/cart", 10.0); 3], "GET /cart 0"),
        (
            all(&["/items/1", "/items/2", "/items/1"], 404),
            "GET /items/:id 404",
        ),
        (
            all(&["/tags/red", "/tags/blue", "/tags/red"], 404),
            "GET /tags/red 404",
        ),
    ] {
        let mut site = Site::released_after(&all(&SHOP, 200));
        site.serve_slowly(600, &[visits[0], get("/", 200), visits[1]]);
        assert_eq!(site.broken(), [""; 0]);
        site.serve_slowly(600, &visits[2..]);
        assert_eq!(site.broken(), [expected]);
    }
}

#[test]
fn a_crawler_a_deleted_item_and_a_replaced_asset_are_no_broken_pages() {
    let working = all(&["/items/3", "/items/4", "/blog/third-post"], 200);
    for visits in [
        all(
            &["/wp-login.php", "/admin", "/items/7", "/items/8", "/items/9"],
            404,
        ),
        all(&["/tags/a", "/tags/b", "/tags/c", "/admin"], 500),
        all(&["/items/1", "/items/8"], 404),
        all(&["/blog/first-post"], 404),
        all(&["/tags/red"], 404),
        all(&["/app.3f2a1b9c.js"], 404),
        [all(&["/items/1", "/items/2", "/blog/first-post"], 404), working].concat(),
        vec![get("/cart", 500), get("/cart", 200), get("/cart", 200)],
    ] {
        let mut site = Site::released_after(&all(&SHOP, 200));
        site.serve(60, &visits);
        assert_eq!(site.comparison.broken_pages(), [], "{}", visits[0].path);
    }
}

#[test]
fn a_page_that_was_missing_before_the_release_or_has_worked_long_after_it_is_not_blamed_on_it() {
    let mut site = Site::released_after(&[get("/cart", 404), get("/cart", 200), get("/about", 200)]);
    site.serve(300, &[get("/cart", 404), get("/about", 200)]);
    site.serve(60, &[get("/about", 500)]);
    assert_eq!(site.comparison.broken_pages(), []);
}

#[test]
fn a_broken_page_is_reported_until_it_works_or_is_no_longer_requested() {
    for (secs, visits) in [(6, vec![get("/cart", 200)]), (300, vec![get("/", 200)])] {
        let mut site = Site::released_after(&all(&SHOP, 200));
        site.serve(4, &[get("/cart", 404)]);
        assert!(!site.comparison.broken_pages()[0].is_conclusive);
        site.serve(600, &[get("/cart", 404)]);
        // The next release is not to blame, but its rollback would return to the broken page.
        site.set_watch(RequestWatch {
            baseline_at: UnixTime::from_millis(1),
            ..WATCH
        });
        site.serve(20, &[get("/cart", 404)]);
        site.serve(secs - 2, &visits);
        assert_eq!(site.comparison.broken_pages()[0].watch, WATCH);
        assert_eq!(site.broken(), ["GET /cart 404"]);
        site.serve(2, &visits);
        assert_eq!(site.comparison.broken_pages(), []);
    }
}

#[test]
fn the_rate_is_reported_only_at_the_start_of_a_long_watch() {
    let mut site = Site::released_after(&[get("/", 200)]);
    site.serve(1000, &[get("/", 200)]);
    assert_eq!(site.serve(20, &[get("/", 500)]), ReleaseRequests::default());
}

#[test]
fn a_deleted_item_whose_id_is_in_the_query_is_no_broken_page() {
    let mut site = Site::released_after(&[get("/show", 200)]);
    site.set_watch(RequestWatch {
        since: UnixTime::from_millis(1),
        ..WATCH
    });
    site.serve(2, &[get("/show", 200)]);
    site.serve(60, &[get("/show", 404)]);
    assert_eq!(site.comparison.broken_pages(), []);
}
