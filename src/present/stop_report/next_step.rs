//! What the operator can do about an answer of `ok-to-stop` that waiting is unlikely to change.

use crate::base::code;
use crate::decide::advice::{shell_quoted, single_quoted};
use crate::decide::stop_gate::{
    AssetQuorum, DeletionCause, DoomedServer, GateDecision, RestartLoss, Safety, StopRequest, Upgrade,
};
use crate::observe::inventory::LOSS_SHOWN;
use crate::observe::wire::version::REDECLARED_FIX;

/// How many streams a suggested command names.
const NAMED_MAX: usize = 5;

/// Returns one paragraph for each kind of obstacle.
pub(super) fn all(stop: &StopRequest, decision: &GateDecision) -> impl Iterator<Item = String> {
    let blocking = || decision.blocking.iter().filter(|_| decision.safety() == Safety::Unsafe);
    let loses = |wanted| blocking().any(|it| it.losses.contains(&wanted) && it.quorum.because.is_empty());
    let has_failing_disk = |it: &AssetQuorum| it.losses.contains(&RestartLoss::FailingDisk);
    let must_wait = blocking().any(|it| it.elects_a_laggard);
    let stalled = stalled_scaling(decision);
    let repair = if blocking().any(|it| it.has_gap) {
        Some(
            "NATS never repairs a replica that is missing messages. See `metawatch explain rebuild`. If you skip the \
             stream with --ignore 'ACCOUNT/STREAM', those MESSAGES CAN BE LOST, and consumers can skip them.",
        )
    } else {
        let has_own_step = |it: &AssetQuorum| {
            (it.is_scaling && stalled.is_some())
                || it.lacks_account
                || it.elects_a_laggard
                || has_failing_disk(it)
        };
        blocking().any(|it| it.broken && !has_own_step(it)).then_some(
            "Waiting may not fix this. See `metawatch explain META_107`. You can skip a stream with --ignore \
             'ACCOUNT[/STREAM]', but it may then lose its quorum or its messages.",
        )
    };
    let interest = "Switch the interest streams to limits retention until you are done. See `metawatch explain interest`.";
    let copy = "A disk is read-only or failing, so copy its store while the server is still running. Then ask again with \
                --ignore for the streams that you have saved. Follow `metawatch explain write-error`.";
    let account = "If you deleted the account or disabled its JetStream on purpose, purge its streams. Otherwise enable its \
                   JetStream again. See `metawatch explain account` for both.";
    let steps = [
        decision.doomed.first().map(save_streams),
        blocking().any(has_failing_disk).then(|| copy.to_owned()),
        blocking().any(|it| it.lacks_account).then(|| account.to_owned()),
        must_wait.then(|| restart_first(&decision.first_to_restart)),
        repair.map(str::to_owned),
        stalled,
        loses(RestartLoss::OnlyCopyInMemory).then(|| scale_up(decision.upgrade.as_ref())),
        loses(RestartLoss::Interest).then(|| interest.to_owned()),
        loses(RestartLoss::Redeclared).then(|| install_new_version(stop)),
        decision.emptied_server.as_deref().filter(|_| loses(RestartLoss::EmptyStore)).map(check_volumes),
        decision.alerts.iter().any(|it| it.check == code::META_109).then(after_a_loss),
        accept_difference(decision),
    ];
    steps.into_iter().flatten()
}

fn save_streams(DoomedServer { server, cause, .. }: &DoomedServer) -> String {
    match cause {
        DeletionCause::Removed => {
            format!("Don't restart or reload {server} with its old store. Follow `metawatch explain rejoin`.")
        }
        DeletionCause::Standalone => format!(
            "Save the streams of {server} before you correct its configuration. Follow `metawatch explain standalone`."
        ),
        DeletionCause::NoMetaSnapshot => format!(
            "Let {server} write a new meta snapshot before you restart it. Follow `metawatch explain open-files`."
        ),
    }
}

fn restart_first(servers: &[String]) -> String {
    format!(
        "Restart {} first. Before nats-server 2.12, the first full server that gets more room is elected even if it is \
         behind, and consumers then skip messages.",
        servers.join(" or ")
    )
}

fn after_a_loss() -> String {
    let minutes = LOSS_SHOWN.as_secs() / 60;
    format!(
        "META_109 blocks stops for {minutes} minutes after a loss. Find its cause with `metawatch explain META_109`."
    )
}

fn check_volumes(server: &str) -> String {
    format!(
        "{server} came back with an emptied stream, and the next server may too. Make sure that `store_dir` is on a \
         persistent volume everywhere, and then restart {server} first. This refusal also ends a day after the loss."
    )
}

fn step_down_to(server: &str) -> String {
    format!("`nats server cluster step-down --host {}`", shell_quoted(server))
}

fn scale_up(upgrade: Option<&Upgrade>) -> String {
    let scale = "cale the streams and consumers that use memory storage up to three replicas";
    let first = match upgrade {
        None => format!("S{scale}."),
        Some(Upgrade::NotBegun) => {
            format!(
                "S{scale}. If you are upgrading to nats-server 2.15, do that on every server before the first gets it."
            )
        }
        Some(Upgrade::OldLeader(old)) => format!(
            "S{scale} while {old} is still the meta leader, because that stalls under a leader with nats-server 2.15."
        ),
        Some(Upgrade::NewLeader(old)) => format!(
            "First make {old} the meta leader with {}, because scaling stalls under a leader with nats-server 2.15 \
             until all servers have it. Then s{scale}.",
            step_down_to(old)
        ),
    };
    first + " See `metawatch explain scale`. To accept the loss instead, pass --ignore 'ACCOUNT/STREAM'."
}

fn stalled_scaling(decision: &GateDecision) -> Option<String> {
    let lead = match decision.upgrade.as_ref()? {
        Upgrade::NotBegun => return None,
        Upgrade::OldLeader(old) => format!("keep {old} as the meta leader"),
        Upgrade::NewLeader(old) => format!("make {old} the meta leader with {}", step_down_to(old)),
    };
    decision.blocking.iter().chain(&decision.changing).any(|it| it.is_scaling).then(|| {
        format!(
            "Scaling a stream can stall while only some servers run nats-server 2.15. If it has, {lead}, scale the \
             stream to one replica, and then to three again."
        )
    })
}

fn install_new_version(stop: &StopRequest) -> String {
    let place = if stop.any {
        "On Kubernetes, change the image, and add --next-version=VERSION to the gate pod's probe."
    } else {
        "For rolling-restart.sh, set NEXT_VERSION=VERSION."
    };
    format!(
        "nats-server 2.12.14 and 2.14.4 can empty these streams when they start. Install {REDECLARED_FIX} \
         while the server is still running, and then ask again with --next-version VERSION. {place}"
    )
}

fn accept_difference(decision: &GateDecision) -> Option<String> {
    let differing = decision.changing.iter().filter(|it| it.may_have_holes).take(NAMED_MAX);
    let flag = |it: &AssetQuorum| format!("--accept-difference {}", single_quoted(&it.asset.to_string()));
    let flags = differing.map(flag).reduce(|all, flag| format!("{all} {flag}"))?;
    Some(format!(
        "The counts don't show whether anybody needs the extra messages. Find out with `metawatch explain differing`. \
         If nobody does, ask again with {flags}"
    ))
}
