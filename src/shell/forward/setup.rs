//! Validates the flags of `metawatch forward`, and creates an HTTP client for each receiver.

use std::path::Path;
use std::sync::Arc;

use super::args::ForwardArgs;
use super::format::BodyFormat;
use super::receiver::{Header, HttpReceiver, tls_config};
use crate::base::failure::{Failure, FailureKind};
use crate::forward::template::{BYTES_MAX, BodyTemplate};
use crate::shell::nats::config::{Env, Secret, resolve_secret, unreadable};
use crate::shell::text_file::read_to_string;

const PAGERDUTY: &str = "https://events.pagerduty.com";
const ROUTING_KEY_LENGTH: usize = 32;

/// Returns all receivers, Alertmanagers first.
pub(super) fn receivers(args: &ForwardArgs, env: &Env) -> Result<Vec<HttpReceiver>, Failure> {
    let bad = |message: &str, hint: &str| Err(Failure::new(FailureKind::Config, message, hint));
    let headers = |flag: &str, given: &[Secret]| -> Result<Vec<Header>, Failure> {
        given.iter().map(|text| Header::parse(flag, text, env)).collect()
    };
    let (templates, webhooks) = (args.webhook_template.len(), args.webhooks.len());
    if templates > webhooks || (2..webhooks).contains(&templates) {
        let hint = "pass one template for all webhooks, or one for each in the same order. Use `none` \
         for no template";
        return bad(&format!("got {templates} --webhook-template for {webhooks} --webhook"), hint);
    }
    if args.pagerduty_url.is_some() && args.pagerduty.is_empty() {
        return bad("--pagerduty-url requires a PagerDuty key", "add --pagerduty KEY");
    }
    let mut given = Vec::new();
    for address in &args.alertmanagers {
        given.push((
            BodyFormat::Alertmanager,
            address,
            headers("--alertmanager-header", &args.alertmanager_headers)?,
        ));
    }
    let mut paths = args.webhook_template.iter().cycle();
    for address in &args.webhooks {
        let headers = headers("--webhook-header", &args.webhook_headers)?;
        let is_json = headers.iter().all(Header::allows_json);
        let path = paths.next().filter(|path| path.as_os_str() != "none");
        given.push((
            BodyFormat::Webhook(path.map(|path| template(path, is_json)).transpose()?),
            address,
            headers,
        ));
    }
    given.extend(args.slack.iter().map(|address| (BodyFormat::Slack, address, Vec::new())));
    let pagerduty = args.pagerduty_url.clone().unwrap_or_else(|| PAGERDUTY.into());
    for key in &args.pagerduty {
        given.push((BodyFormat::PagerDuty(routing_key(key, env)?), &pagerduty, Vec::new()));
    }
    if given.is_empty() {
        return bad(
            "no receiver is configured",
            "pass --alertmanager http://HOST:9093, --slack URL, --pagerduty KEY or --webhook URL",
        );
    }
    let tls = tls_config(args.receiver_tlsca.as_deref())?;
    let mut receivers: Vec<HttpReceiver> = Vec::new();
    for (format, address, headers) in given {
        let place =
            receivers.iter().filter(|other| other.format.flag_and_name() == format.flag_and_name()).count()
                + 1;
        receivers.push(HttpReceiver::parse(format, address, headers, &tls, env).map_err(
            |failure| match place {
                1 => failure,
                _ => Failure::new(failure.kind(), format!("{failure} (URL {place})"), failure.hint()),
            },
        )?);
    }
    Ok(receivers)
}

fn routing_key(given: &Secret, env: &Env) -> Result<Secret, Failure> {
    let key = resolve_secret("--pagerduty", given.expose(), env)?;
    let key = key.expose().trim();
    if key.len() != ROUTING_KEY_LENGTH {
        let message = format!("--pagerduty has {} characters instead of {ROUTING_KEY_LENGTH}", key.len());
        return Err(Failure::new(
            FailureKind::Config,
            message,
            "use the key of an Events API v2 integration",
        ));
    }
    Ok(key.into())
}

fn template(path: &Path, is_json: bool) -> Result<Arc<BodyTemplate>, Failure> {
    let source = read_to_string(path).map_err(|error| unreadable("--webhook-template", path, &error))?;
    let template = if source.len() > BYTES_MAX {
        Err(format!("it has more than {BYTES_MAX} bytes, which is the limit"))
    } else {
        BodyTemplate::new(&source, is_json)
    };
    template.map(Arc::new).map_err(|why| {
        let hint =
            "write values like \"{{ summary }}\"; `metawatch example discord.json.j2` prints a template";
        Failure::new(FailureKind::Config, format!("--webhook-template {}: {why}", path.display()), hint)
    })
}
