use std::collections::VecDeque;

use holdfast_qos::DrainMeter;

const DEADLINE_US: u64 = 1_000_000;
const REQUEST_BYTES: u64 = 10_000;

/// Requests that were refused, served in time and served late.
#[derive(Debug, Default)]
struct Outcome {
    refused: u64,
    in_time: u64,
    late: u64,
}

/// Sends requests at these times to a server that drains one byte a microsecond.
fn simulate(arrivals_us: impl Iterator<Item = u64>) -> Outcome {
    let (mut meter, mut outcome) = (DrainMeter::default(), Outcome::default());
    let mut ends_us = VecDeque::new();
    for now_us in arrivals_us {
        ends_us.retain(|end_us| *end_us > now_us);
        let level = ends_us.len() as u64 * REQUEST_BYTES;
        meter.observe(level, now_us);
        let time_us = meter.drain_time_us(level + REQUEST_BYTES, DEADLINE_US, now_us);
        if time_us.is_some_and(|time_us| time_us > DEADLINE_US * 7 / 10) {
            outcome.refused += 1;
            continue;
        }
        let end_us = ends_us.back().unwrap_or(&now_us) + REQUEST_BYTES;
        ends_us.push_back(end_us);
        meter.note_added(level + REQUEST_BYTES);
        match end_us <= now_us + DEADLINE_US {
            true => outcome.in_time += 1,
            false => outcome.late += 1,
        }
    }
    outcome
}

#[test]
fn overload_is_refused_early_and_the_capacity_is_still_used() {
    for factor in [2, 3, 10] {
        let gap_us = REQUEST_BYTES / factor;
        let outcome = simulate((0..60 * DEADLINE_US).step_by(gap_us as usize));
        let capacity = 60 * DEADLINE_US / REQUEST_BYTES;
        assert!(outcome.in_time > capacity * 94 / 100, "{outcome:?}");
        assert!(outcome.late < capacity * 6 / 100, "{outcome:?}");
    }
}

#[test]
fn nothing_is_refused_up_to_the_capacity() {
    let outcome = simulate((0..10 * DEADLINE_US).step_by(REQUEST_BYTES as usize));
    assert_eq!((outcome.refused, outcome.late), (0, 0));
}

#[test]
fn a_burst_after_light_load_is_not_refused() {
    let light = (0..100).map(|request| request * DEADLINE_US);
    let outcome = simulate(light.chain([100 * DEADLINE_US; 90]));
    assert_eq!((outcome.refused, outcome.in_time), (0, 190));
}

#[test]
fn a_queue_that_has_emptied_is_trusted_again() {
    let mut meter = DrainMeter::default();
    meter.observe(0, 0);
    meter.note_added(100);
    meter.observe(100, DEADLINE_US);
    let stalled = meter.drain_time_us(200, DEADLINE_US, DEADLINE_US);
    assert_eq!(stalled, Some(2 * DEADLINE_US));
    meter.observe(0, 2 * DEADLINE_US);
    assert_eq!(meter.drain_time_us(200, DEADLINE_US, 2 * DEADLINE_US), None);
}

#[test]
fn dropped_work_does_not_count_as_capacity() {
    let mut meter = DrainMeter::default();
    meter.observe(0, 0);
    (1..=10).for_each(|requests| meter.note_added(100 * requests));
    meter.note_dropped(700);
    meter.observe(200, DEADLINE_US);
    let time_us = meter.drain_time_us(200, DEADLINE_US, DEADLINE_US);
    assert_eq!(time_us, Some(DEADLINE_US));
}
