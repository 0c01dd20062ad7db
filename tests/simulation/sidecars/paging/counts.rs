//! Statistics on the results of the simulated outages.

use std::fmt;

#[derive(Default)]
pub(super) struct Counts {
    pub(super) outages: u64,
    pub(super) with_a_page: u64,
    pub(super) with_a_lost_page: u64,
    pub(super) with_an_endless_page: u64,
    /// Outages that left a page open at the webhook or Alertmanager, because every forwarder that had posted the
    /// page had stopped or lost its state.
    pub(super) with_an_orphan: u64,
    pub(super) with_a_surplus_page: u64,
    /// Outages in which an in-flight resolution from an earlier fault closed the page, so that it had to be
    /// reopened.
    pub(super) with_a_racing_resolution: u64,
    /// Outages that were already over when a newly started forwarder paged for them.
    pub(super) with_a_stale_page: u64,
    /// Outages in which PagerDuty responded with 429.
    pub(super) over_the_rate_limit: u64,
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            outages,
            with_a_page,
            with_a_lost_page,
            with_an_endless_page,
            with_an_orphan,
            with_a_surplus_page,
            with_a_racing_resolution,
            with_a_stale_page,
            over_the_rate_limit,
        } = self;
        let share = 100.0 * *with_a_surplus_page as f64 / (*outages).max(1) as f64;
        write!(
            f,
            "{outages} outages, {with_a_page} paged. Promise 1 broken: {with_a_lost_page}. Promise 2 broken: \
             {with_an_endless_page}. Left open by a lost host: {with_an_orphan}. With a surplus page: \
             {with_a_surplus_page} ({share:.1} %). Closed by an end that was on its way: {with_a_racing_resolution}. \
             Paged by a starting forwarder when it was over: {with_a_stale_page}. Over PagerDuty's rate limit: \
             {over_the_rate_limit}."
        )
    }
}
