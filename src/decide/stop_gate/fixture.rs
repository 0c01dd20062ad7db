//! Carries out a gathering in the made-up cluster of the census. Its servers answer no `STATSZ`, and all hear each
//! other.

use super::{Evidence, Gathering, Request, Ruling, Stop, Watcher};
use crate::observe::census::fixture::World;

/// Answers a request as the servers of this world do.
pub(crate) fn answer(world: &mut World, request: Request<'_>) {
    match request {
        Request::Wait(until) => world.now = world.now.max(until),
        Request::Epoch(polls) => {
            let epoch = world.epoch(|number, now, timeout| polls.plan(number, now, timeout));
            polls.receive(&epoch);
        }
        Request::Lists(census, targets, _) => *census = world.census(census.clone(), targets),
        Request::Explain(census, streams) => world.explain(census, streams),
        Request::Watcher(watcher) => *watcher = Watcher::Absent("metawatch.alerts".to_owned()),
        Request::PollThroughEach(routes, runs) => {
            runs.iter().for_each(|run| routes.add_poll(run.clone(), runs.clone(), world.now));
        }
        Request::Sample(census, targets, scope) => census.add_sample(world.sample(&scope, targets)),
        // The world adds the voters to each census, and has no write errors.
        Request::Voters(..) | Request::Health(..) | Request::SystemGroups(..) | Request::Heartbeats(_) => {}
    }
}

/// Gathers the evidence for a stop. `answer` carries out each request.
pub(crate) fn gather(
    world: &mut World,
    stop: &Stop,
    mut answer: impl FnMut(&mut World, Request<'_>),
) -> Evidence {
    let mut gathering = Gathering::new(vec![stop.clone()]);
    loop {
        gathering.advance(world.now);
        match gathering.request(world.now) {
            Some(request) => answer(world, request),
            None => return gathering.finish().unwrap(),
        }
    }
}

/// Asks as the command does. `meanwhile` is called after each census, with its index.
pub(crate) fn ask_while(mut world: World, stop: &Stop, meanwhile: impl Fn(&mut World, usize)) -> Ruling {
    let mut censuses = 0;
    let evidence = gather(&mut world, stop, |world, request| {
        let is_census = matches!(request, Request::Lists(..));
        answer(world, request);
        if is_census {
            meanwhile(world, censuses);
            censuses += 1;
        }
    });
    evidence.ruling(stop).answered_at(world.now)
}

pub(crate) fn ask(world: &World, stop: &Stop) -> Ruling {
    ask_while(world.clone(), stop, |_, _| {})
}
