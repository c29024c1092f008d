//! The instantaneous rates of INFO.

use parking_lot::Mutex;
use std::time::{Duration, Instant};

/// Bytes and commands, in total or per second.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Flow<N = u64> {
    /// Commands that have run.
    pub commands: N,
    /// Received bytes.
    pub received: N,
    /// Sent bytes.
    pub sent: N,
}

struct TrafficSample {
    at: Instant,
    flow: Flow,
    rates: Flow<f64>,
}

/// Rates per second, measured between two calls of INFO.
#[derive(Default)]
pub struct Rates(Mutex<Option<TrafficSample>>);

impl Rates {
    /// Over a shorter time, rates would vary too much.
    const INTERVAL_MIN: Duration = Duration::from_secs(1);

    /// The rates, given the present totals.
    pub fn at(&self, now: Instant, flow: Flow) -> Flow<f64> {
        let mut last = self.0.lock();
        let rates = match &*last {
            Some(sample) if now.duration_since(sample.at) < Self::INTERVAL_MIN => return sample.rates,
            Some(sample) => {
                let seconds = now.duration_since(sample.at).as_secs_f64();
                // The counters may have been reset in between.
                let per_second = |now: u64, before: u64| now.saturating_sub(before) as f64 / seconds;
                Flow {
                    commands: per_second(flow.commands, sample.flow.commands),
                    received: per_second(flow.received, sample.flow.received),
                    sent: per_second(flow.sent, sample.flow.sent),
                }
            }
            None => Flow::default(),
        };
        *last = Some(TrafficSample { at: now, flow, rates });
        rates
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rates_are_measured_between_requests_a_second_apart() {
        let rates = Rates::default();
        let start = Instant::now();
        let flow = |commands| Flow { commands, received: 0, sent: 0 };
        assert_eq!(rates.at(start, flow(100)).commands, 0.0);
        assert_eq!(rates.at(start + Duration::from_secs(2), flow(300)).commands, 100.0);
        assert_eq!(rates.at(start + Duration::from_millis(2500), flow(900)).commands, 100.0);
        assert_eq!(rates.at(start + Duration::from_secs(4), flow(0)).commands, 0.0);
    }
}
