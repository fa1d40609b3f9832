use serde_json::json;
use sys::testing::TestTempDir;
use sys::time::UnixTime;
use verwalter_model::application::pages::PageRanking;

use super::*;

const START: UnixTime = UnixTime::from_millis(1_900_000_000_000);

struct Site {
    recorder: PageRecorder,
    store: PageStore,
    elapsed: Duration,
    _dir: TestTempDir,
}

impl Site {
    fn new() -> Site {
        let dir = TestTempDir::new();
        Site {
            recorder: PageRecorder::default(),
            store: PageStore {
                dir: dir.0.join("shop.pages"),
            },
            elapsed: Duration::ZERO,
            _dir: dir,
        }
    }

    fn visit(&mut self, path: &str, status: u16, seconds: f64) {
        let request = json!({"remote_ip": "::1", "method": "GET", "host": "a", "uri": path});
        let time = (START + self.elapsed).as_secs();
        let line = json!({"ts": time, "request": request, "duration": seconds, "size": 0, "status": status})
            .to_string();
        let outcome = match status {
            500.. => RequestOutcome::Failed,
            400.. => RequestOutcome::Other,
            _ => RequestOutcome::Succeeded,
        };
        self.recorder.add(&LoggedRequest::parse(&line).unwrap(), outcome);
    }

    fn wait(&mut self, seconds: u64) {
        let now = ClockReading {
            wall: START + self.elapsed,
            monotonic: MonotonicTime::ZERO + self.elapsed,
        };
        self.recorder.finish_round(&self.store, now).unwrap();
        self.elapsed += Duration::from_secs(seconds);
    }
}

#[test]
fn a_month_keeps_each_request_once_and_then_forgets_it() {
    let mut site = Site::new();
    for hour in 0..40 * 24 {
        site.visit(
            &format!("/orders/{hour}"),
            if hour == 240 { 500 } else { 200 },
            0.1,
        );
        site.wait(3600);
        if hour == 500 {
            site.recorder = PageRecorder::default();
        }
    }
    let report = site.store.report(UnixTime::ZERO);
    let hours = (START + site.elapsed)
        .duration_since(report.since.unwrap())
        .as_secs()
        / 3600;
    assert!((35 * 24..=36 * 24 + 1).contains(&hours), "{hours}");
    let [(page, totals)] = report.pages.top(PageRanking::Failing, 9)[..] else {
        panic!("{report:?}")
    };
    assert_eq!(
        (page.as_str(), totals.requests, totals.errors),
        ("GET /orders/:id", hours, 1)
    );
    assert_eq!(totals.last_errors[0].path, "/orders/240");
    assert!(std::fs::read_dir(&site.store.dir).unwrap().count() < 90);
}

#[test]
fn a_crawler_displaces_no_page() {
    let mut site = Site::new();
    (0..5).for_each(|_| site.visit("/rare", 200, 0.1));
    site.wait(600);
    let since = START + site.elapsed;
    site.visit("/rare", 200, 0.1);
    for number in 0..9000 {
        let word = String::from_iter(number.to_string().bytes().map(|digit| char::from(digit + 49)));
        site.visit(&format!("/{word}"), [200, 404, 500][number % 3], 0.1);
    }
    site.wait(10);
    let pages = site.store.report(since).pages.0;
    assert!(pages.len() <= MAX_PAGES + 1);
    assert_eq!(
        (pages["GET /rare"].requests, pages[CLIENT_ERRORS].requests),
        (1, 3000)
    );
    assert_eq!(pages.values().map(|totals| totals.requests).sum::<u64>(), 9001);
}

#[test]
fn only_a_lasting_slowdown_of_a_page_is_reported() {
    let mut site = Site::new();
    let mut run = |rounds: u32, cart_seconds: f64| {
        let reports = (0..rounds).map(|_| {
            site.visit("/cart", 200, cart_seconds);
            site.visit("/export", 200, 8.0);
            site.wait(10);
            site.recorder.slow_page().cloned()
        });
        let mut reports = Vec::from_iter(reports);
        reports.dedup();
        reports
    };
    for (rounds, seconds) in [(30, 0.05), (4, 3.0), (5, 0.05)] {
        assert_eq!(run(rounds, seconds), [None]);
    }
    let slow = Some(SlowPage {
        page: "GET /cart".into(),
        mean: Duration::from_secs(3),
        usual_mean: Duration::from_millis(50),
    });
    assert_eq!(run(500, 3.0), [None, slow.clone()]);
    assert_eq!(run(3, 0.05), std::slice::from_ref(&slow));
    assert_eq!(run(3, 4.0), std::slice::from_ref(&slow));
    assert_eq!(run(20, 0.05), [slow, None]);
}
