//! `metawatch doctor`: checks a watcher's setup, and prints the results and suggested fixes.

use clap::{Args, ValueEnum};

use super::Invocation;
use super::run::RunArgs;
use super::runtime::{block_on, stop_signal};
use crate::base::failure::Failure;
use crate::doctor::permission_fix::PermissionFix;
use crate::doctor::{Connection, DoctorReport, Item, Outcome, failure_cost, rights, text};
use crate::present::report::json;
use crate::shell::daemon::RunConfig;
use crate::shell::doctor;
use crate::shell::nats::config::ConnectConfig;
use crate::shell::nats::connect;
use crate::shell::terminal::report::Out;
use crate::watcher::daemon::Mode;

/// The flags of `metawatch doctor`: those of `run`, which it looks at in their place.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// How to print the findings
    #[arg(long, env = "METAWATCH_DOCTOR_FORMAT", value_name = "FORMAT")]
    #[arg(value_enum, default_value_t = DoctorFormat::Text)]
    format: DoctorFormat,
    #[command(flatten)]
    run: RunArgs,
    /// Also publish a critical alert that is marked as a test, and resolve it 5 s later
    #[arg(long)]
    test_alert: bool,
}

/// The formats of what was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum DoctorFormat {
    /// One line for each finding, as soon as it is known.
    Text,
    /// One JSON object, at the end.
    Json,
}

/// Runs the checks. Text output prints each result as soon as it is known, and JSON prints all results at the
/// end.
pub(super) fn examine(args: &DoctorArgs, invocation: &Invocation<'_>, out: &mut Out) -> Result<u8, Failure> {
    let config = invocation.config()?;
    let watcher = args.run.config(&config, invocation.env)?;
    let (style, format) = (out.style, args.format);
    let mut items = Vec::new();
    let mut write_error = None;
    let mut emit = |item: Item| {
        if format == DoctorFormat::Text && write_error.is_none() && !text::is_counted(&item) {
            write_error = out.write(&text::lines(&item, style)).and_then(|()| out.flush()).err();
        }
        items.push(item);
    };
    // If the connection fails, that failure is the only result.
    let examined = block_on(doctor::examine_users(&config, &watcher, &mut emit));
    if let Err(failure) = &examined {
        emit(Connection::Watching.failed(failure));
    }
    if let (true, Ok(examined)) = (args.test_alert, &examined) {
        let system =
            examined.system.clone().or_else(|| watcher.system.as_ref().map(|id| id.as_str().to_owned()));
        let sent = block_on(doctor::test_alert::send(&config, &watcher, system, stop_signal(), &mut emit));
        if let Err(failure) = sent {
            emit(Item::new("test", Outcome::Failed, format!("not sent: {failure}")).next(failure.hint()));
        }
    }
    if let Some(failure) = write_error {
        return Err(failure);
    }
    let examined = examined.unwrap_or_default();
    let report = DoctorReport::new(items, examined.failure_cost);
    let end = match format {
        DoctorFormat::Text => {
            let cost = report.failure_cost.as_ref().map(|cost| failure_cost::text::section(cost, style));
            text::granted(&report, style)
                + &cost.unwrap_or_default()
                + &permission_fixes(&report, &config, &watcher, &examined.users)?
                + &text::end(&report, style)
        }
        DoctorFormat::Json => json::document(&report, out.is_terminal)?,
    };
    out.write(&end)?;
    Ok(report.code)
}

/// Returns the configuration to paste for each user that is missing a permission.
fn permission_fixes(
    report: &DoctorReport,
    config: &ConnectConfig,
    watcher: &RunConfig,
    infos: &doctor::UserInfos,
) -> Result<String, Failure> {
    let prefix = watcher.settings.prefix.as_str();
    let publishing = |connection, config: &ConnectConfig| {
        rights::of_alerts(connection, config.inbox(), prefix, watcher.mode == Mode::Core)
    };
    let mut watching = rights::of_watching(config.inbox(), prefix, "*");
    let mut users = Vec::new();
    match &watcher.alerts {
        None => watching.extend(publishing(Connection::Watching, config)),
        Some(own) => users.push((Connection::Alerts, own, publishing(Connection::Alerts, own))),
    }
    users.insert(0, (Connection::Watching, config, watching));
    let mut text = String::new();
    for (connection, config, rights) in users {
        let is_missing_permission = |item: &Item| item.is_about(connection) && !item.outcome.is_well();
        if report.items.iter().any(is_missing_permission) {
            let user = block_on(async { Ok(connect::jwt_user(&config.auth).await) })?;
            let grants =
                report.items.iter().filter(|item| item.is_about(connection)).flat_map(|item| &item.add);
            let denied_operations = grants.map(|grant| grant.operation).collect();
            let fix = PermissionFix {
                connection,
                needed: &rights,
                denied_operations,
                info: infos.get(&connection),
            };
            text += &fix.text(user.as_ref());
        }
    }
    Ok(text)
}
