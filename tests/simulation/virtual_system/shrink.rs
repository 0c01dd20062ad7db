//! Shrinks a failing trial as far as possible while it still violates the same rule.

use super::judge::{Rule, Violation};
use super::run;
use super::system::Ms;
use super::trial::{BEGINS, Trial};

/// How many seeds to try for each simplified trial. Removing a fault shifts all later random choices, so the
/// original seed may no longer fail.
const CHANCES: u64 = 6;
/// A simplified trial is stopped this long after the time at which the previous trial failed.
const LATER_MAX: Ms = 5_000;

/// Returns the shortest failing trial found, and its violation.
pub(super) fn shrink(trial: &Trial, broken: Violation) -> (Trial, Violation) {
    let (mut shortest, mut broken) = (trial.clone(), broken);
    if broken.rule != Rule::AllAlertsResolve {
        shortest.faults.retain(|fault| fault.at <= broken.at);
        shortest.stops = Some(broken.at + LATER_MAX);
    }
    while let Some(shorter) = simpler(&shortest).into_iter().find_map(|trial| breaks(&trial, broken.rule)) {
        (shortest, broken) = shorter;
        shortest.stops = shortest.stops.map(|_| broken.at + LATER_MAX);
    }
    (shortest, broken)
}

fn breaks(trial: &Trial, rule: Rule) -> Option<(Trial, Violation)> {
    (0..CHANCES).find_map(|chance| {
        let trial = Trial { seed: trial.seed + chance, ..trial.clone() };
        run(&trial, false).broken.filter(|broken| broken.rule == rule).map(|broken| (trial, broken))
    })
}

/// Returns copies of the trial that each have one simplification, starting with those that omit a whole
/// fault.
fn simpler(trial: &Trial) -> Vec<Trial> {
    let mut simpler = Vec::new();
    for left_out in 0..trial.faults.len() {
        let mut without = trial.clone();
        without.faults.remove(left_out);
        simpler.push(without);
    }
    let mut plain = |change: &dyn Fn(&mut Trial)| {
        let mut changed = trial.clone();
        change(&mut changed);
        if changed.to_string() != trial.to_string() {
            simpler.push(changed);
        }
    };
    plain(&|trial| trial.lossy = 0);
    plain(&|trial| trial.busy = false);
    plain(&|trial| trial.delay = 2);
    plain(&|trial| trial.late = 0);
    plain(&|trial| (trial.statsz, trial.events) = (true, true));
    plain(&|trial| trial.interval = 1_000);
    plain(&|trial| {
        let first = trial.versions[0];
        trial.versions.iter_mut().for_each(|minor| *minor = first);
    });
    plain(&|trial| {
        let last = trial.versions.len() - 1;
        let named = trial.faults.iter().any(|fault| fault.what.concerns(last));
        if last >= 3 && !named && trial.watched_from != last {
            trial.versions.pop();
        }
    });
    // Also remove the idle time before the first fault.
    plain(&|trial| {
        let early = trial.faults.first().map_or(0, |first| first.at.saturating_sub(BEGINS));
        trial.faults.iter_mut().for_each(|fault| fault.at -= early);
    });
    for at in 0..trial.faults.len() {
        plain(&|trial| {
            let lasts = &mut trial.faults[at].lasts;
            if *lasts > 1_000 {
                *lasts = *lasts * 2 / 3 / 100 * 100;
            }
        });
    }
    simpler
}
