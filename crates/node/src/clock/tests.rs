//! Tests of the server time, on a system clock that the test sets.

use super::majority::{agreed_time, initial_time};
use super::*;

const START: i64 = 1_800_000_000_000;
const DAY: i64 = 86_400_000;

#[derive(Default)]
struct SystemClock {
    elapsed_ms: AtomicI64,
    shift_ms: AtomicI64,
}

impl Clock for SystemClock {
    fn wall_ms(&self) -> TimeMs {
        TimeMs(START + self.elapsed_ms.load(Ordering::Relaxed) + self.shift_ms.load(Ordering::Relaxed))
    }

    fn monotonic_ns(&self) -> u64 {
        self.elapsed_ms.load(Ordering::Relaxed) as u64 * 1_000_000
    }
}

struct Rig {
    system: Arc<SystemClock>,
    clock: ServerClock,
}

impl Rig {
    /// A clock that trusts no time yet, with a journal that ends at `journal_ms` after `START`.
    fn opened(journal_ms: i64) -> Rig {
        let system = Arc::new(SystemClock::default());
        let clock = ServerClock::new(Arc::clone(&system) as Arc<dyn Clock>);
        clock.raise(TimeMs(START + journal_ms));
        Rig { system, clock }
    }

    fn started(journal_ms: i64) -> Rig {
        let rig = Rig::opened(journal_ms);
        rig.clock.start();
        rig
    }

    /// Sets the system clock's error, and returns the server time since `START`.
    fn shift(&self, ms: i64) -> i64 {
        self.system.shift_ms.store(ms, Ordering::Relaxed);
        self.clock.wall_ms().0 - START
    }

    /// Lets time pass as on a single node, and returns the server time since `START`.
    fn pass(&self, ms: i64) -> i64 {
        self.system.elapsed_ms.fetch_add(ms, Ordering::Relaxed);
        self.clock.adopt_lasting_step(true);
        self.clock.wall_ms().0 - START
    }
}

#[test]
fn a_brief_step_in_either_direction_is_ignored() {
    for step in [DAY, -DAY, 1_001, -1_001] {
        let rig = Rig::started(0);
        assert_eq!(rig.shift(step), 0);
        assert_eq!(rig.pass(59_999), 59_999);
        assert_eq!(rig.clock.report().skew_ms(), Some(step));
        assert_eq!(rig.shift(0), 59_999);
        assert_eq!((rig.pass(60_001), rig.clock.step_age()), (120_000, None));
    }
}

#[test]
fn a_step_is_adopted_after_it_has_been_the_same_for_a_minute() {
    let rig = Rig::started(0);
    rig.shift(2 * DAY);
    rig.pass(40_000);
    rig.shift(DAY);
    assert_eq!(rig.pass(59_999), 99_999);
    assert_eq!(rig.pass(1), DAY + 100_000);
    assert_eq!(rig.clock.report().skew_ms(), Some(0));
}

#[test]
fn after_a_backward_step_the_time_runs_slower_until_the_clock_catches_up() {
    let rig = Rig::started(0);
    rig.shift(-10_000);
    assert_eq!(rig.pass(60_000), 60_000);
    assert_eq!(rig.pass(50_000), 105_000);
    assert_eq!(rig.pass(50_000), 150_000);
    assert_eq!(rig.pass(1_000), 151_000);
}

#[test]
fn small_corrections_are_followed_without_going_back() {
    let rig = Rig::started(0);
    assert_eq!(rig.shift(800), 800);
    assert_eq!(rig.shift(1_600), 1_600);
    assert_eq!(rig.shift(1_500), 1_600);
    assert_eq!(rig.pass(500), 2_050);
    assert_eq!(rig.pass(1_000), 3_000);
}

#[test]
fn the_time_runs_on_from_a_journal_that_is_ahead() {
    let rig = Rig::started(DAY);
    assert_eq!((1..=1_000).map(|_| rig.pass(1)).last(), Some(DAY + 900));
    rig.clock.raise(TimeMs(START + 2 * DAY));
    assert_eq!(rig.pass(1_000), 2 * DAY + 900);
    assert_eq!(rig.pass(30 * DAY), 30 * DAY + 2_000);
    rig.clock.raise(TimeMs(i64::MAX));
    assert!(30 * DAY < rig.pass(1_000));
}

#[test]
fn a_member_counts_on_from_its_journal_until_it_has_compared_clocks() {
    let rig = Rig::opened(-5_000);
    assert_eq!(rig.shift(DAY), -5_000);
    assert_eq!((rig.pass(70_000), rig.clock.report().skew_ms()), (65_000, None));
    rig.clock.trust(TimeMs(START + 69_000), 69_000_000_000);
    rig.clock.begin_leading();
    assert_eq!((rig.pass(0), rig.clock.report().skew_ms()), (70_000, Some(DAY)));
}

#[test]
fn a_member_that_cannot_compare_clocks_adopts_a_forward_step_only_after_leading_for_a_minute() {
    let rig = Rig::started(0);
    rig.shift(DAY);
    rig.system.elapsed_ms.store(100_000, Ordering::Relaxed);
    rig.clock.adopt_lasting_step(false);
    rig.clock.begin_leading();
    assert_eq!(rig.pass(59_000), 159_000);
    assert_eq!(rig.pass(1_000), DAY + 160_000);
}

#[test]
fn a_follower_adopts_a_lasting_step_that_its_journal_has_reached() {
    let rig = Rig::started(0);
    rig.shift(DAY);
    rig.system.elapsed_ms.store(60_000, Ordering::Relaxed);
    rig.clock.raise(TimeMs(START + DAY + 59_900));
    rig.clock.adopt_lasting_step(false);
    assert_eq!((rig.clock.step_age(), rig.clock.report().skew_ms()), (None, Some(0)));
}

/// A member whose server time is 0.
fn member(system: i64, trusted: Option<i64>) -> Report {
    Report { system: TimeMs(system), trusted: trusted.map(TimeMs), time: TimeMs(0) }
}

#[test]
fn a_step_needs_a_majority_of_all_voters() {
    let agreed = |clocks: &[i64], voter_count| {
        let voters: Vec<Report> = clocks.iter().map(|clock| member(*clock, Some(0))).collect();
        agreed_time(&member(DAY, Some(0)), &voters, voter_count).map(|time| time.0)
    };
    assert_eq!(agreed(&[DAY, 0, 20], 3), Some(20));
    assert_eq!(agreed(&[DAY, 0, DAY + 20], 3), Some(DAY));
    assert_eq!(agreed(&[DAY, DAY], 3), Some(DAY));
    assert_eq!(agreed(&[DAY, 0], 3), None);
    assert_eq!(agreed(&[DAY, 0, -DAY], 3), None);
    assert_eq!(agreed(&[DAY, DAY, 0, 0], 4), None);
    assert_eq!(agreed(&[DAY, DAY, 0], 5), None);
    assert_eq!(agreed(&[i64::MIN, i64::MAX], 2), None);
    assert_eq!(agreed(&[], 3), None);
    assert_eq!(agreed(&[DAY], 1), Some(0), "a learner follows the trusted time of a sole voter");
}

#[test]
fn without_agreement_a_starting_member_takes_a_trusted_time_or_the_earliest_plausible_clock() {
    let (ahead, behind, right) = (member(DAY, None), member(-DAY, None), member(50, None));
    assert_eq!(agreed_time(&ahead, &[ahead, member(2 * DAY, Some(70))], 3), Some(TimeMs(70)));
    assert_eq!(agreed_time(&ahead, &[ahead, right], 3), None);
    assert_eq!(initial_time(&ahead, &[ahead, right], 3), Some(TimeMs(50)));
    assert_eq!(initial_time(&behind, &[behind, right], 3), Some(TimeMs(50)));
    assert_eq!(initial_time(&behind, &[behind, member(-2 * DAY, None)], 3), Some(TimeMs(-DAY)));
    assert_eq!(initial_time(&ahead, &[ahead], 3), None);
    assert_eq!(initial_time(&member(DAY, Some(0)), &[ahead, right], 3), None);
}
