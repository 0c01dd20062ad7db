//! Parses the list of servers, and extracts any credentials from their URLs.

use async_nats::ServerAddr;

use super::secret::{Secret, invalid, percent_decode};
use crate::base::failure::Failure;

/// The credentials in a URL: `user:password@` or `token@`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct UrlCredentials {
    pub(super) user: Secret,
    pub(super) password: Option<Secret>,
}

/// A parsed list of servers. The addresses contain no secrets any more, so they may be shown.
#[derive(Debug)]
pub(super) struct ServerList {
    pub(super) addresses: Vec<ServerAddr>,
    pub(super) credentials: Option<UrlCredentials>,
}

/// Parses a comma-separated list. `name` identifies the list in errors.
pub(super) fn parse(name: &str, list: &str) -> Result<ServerList, Failure> {
    let mut servers = ServerList { addresses: Vec::new(), credentials: None };
    let texts: Vec<&str> = list.split(',').map(str::trim).filter(|text| !text.is_empty()).collect();
    for (index, text) in texts.iter().enumerate() {
        // An unescaped comma in a password splits one URL into two entries, as in `nats://user:pa,ss@host`.
        // Look ahead for an entry with an `@` but no scheme, so that an error doesn't quote the first half of
        // the password.
        let mut unschemed = texts[index + 1..].iter().take_while(|later| !later.contains("://"));
        let later_credentials = unschemed.find_map(|later| later.rsplit_once('@'));
        let (address, credentials) = match (parse_one(name, text), later_credentials) {
            (parsed, None) => parsed?,
            (Ok(parsed), Some((later, _)))
                if parsed.1.is_some() || (later.contains(':') && !text.contains("://")) =>
            {
                parsed
            }
            (_, Some(_)) => {
                return Err(invalid(name, "seems to have a comma in a user name or password", ESCAPE_HINT));
            }
        };
        match (&servers.credentials, credentials) {
            // A connection has only one set of credentials, and silently picking one would be a guess.
            (Some(first), Some(other)) if *first != other => {
                let hint = "use the same credentials for all of them, with --user and --password, or --creds";
                return Err(invalid(name, "has different credentials for different servers", hint));
            }
            (None, credentials) => servers.credentials = credentials,
            (Some(_), _) => {}
        }
        if !servers.addresses.contains(&address) {
            servers.addresses.push(address);
        }
    }
    if servers.addresses.is_empty() {
        return Err(invalid(name, "contains no server", HINT));
    }
    if servers.addresses.windows(2).any(|pair| pair[0].is_websocket() != pair[1].is_websocket()) {
        let hint = "use ws:// or wss:// for all, or for none";
        return Err(invalid(name, "mixes WebSocket and other addresses", hint));
    }
    Ok(servers)
}

pub(crate) fn urls(servers: &[ServerAddr]) -> Vec<String> {
    servers.iter().map(|server| server.as_url_str().to_owned()).collect()
}

pub(super) fn has_tls_scheme(address: &ServerAddr) -> bool {
    matches!(address.scheme(), "tls" | "wss")
}

/// Turns `ws://` into `wss://`. The client decides on TLS for WebSockets by the scheme alone.
pub(super) fn encrypted(address: ServerAddr) -> ServerAddr {
    let mut url = address.clone().into_inner();
    let is_changed =
        url.scheme() == "ws" && url.set_scheme("wss").is_ok() && url.set_port(Some(address.port())).is_ok();
    if is_changed { ServerAddr::from_url(url).unwrap_or(address) } else { address }
}

const HINT: &str = "use nats://HOST:4222 (or tls://, ws:// or wss://), and separate servers with commas";
const ESCAPE_HINT: &str = "pass the credentials with --user and --password, or encode , / ? # in them as \
    %2C %2F %3F %23; in a list, begin every address with its scheme";

fn parse_one(name: &str, text: &str) -> Result<(ServerAddr, Option<UrlCredentials>), Failure> {
    // In errors, show only the part after the last `@`, because the part before it may be a password.
    let shown = text.rsplit_once('@').map_or(text, |(_, address)| address);
    let bad = |what: &str| invalid(name, &format!("names the server {shown:?}, {what}"), HINT);
    // A URL's host ends at `/`, `?` or `#`, so part of the credentials would be parsed as the host.
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    if rest.rsplit_once('@').is_some_and(|(credentials, _)| credentials.contains(['/', '?', '#'])) {
        let what = format!("has an unescaped /, ? or # in the credentials for {shown:?}");
        return Err(invalid(name, &what, ESCAPE_HINT));
    }
    let parsed: ServerAddr = text.parse().map_err(|_| bad("which is not a valid address"))?;
    if parsed.host().is_empty() {
        return Err(bad("which has no host"));
    }
    let decode = |part: &str| {
        let bytes = percent_decode(part)
            .ok_or_else(|| bad("whose credentials contain an invalid %; write it as %25"))?;
        String::from_utf8(bytes).map(Secret::from).map_err(|_| bad("whose credentials are not UTF-8"))
    };
    let credentials = match parsed.username() {
        Some(user) => {
            Some(UrlCredentials { user: decode(user)?, password: parsed.password().map(decode).transpose()? })
        }
        None => None,
    };
    // Rebuild the URL without the query and the credentials. Keep a WebSocket path, which a proxy may route
    // by.
    let url = parsed.clone().into_inner();
    let path = if parsed.is_websocket() { url.path() } else { "" };
    let host =
        if parsed.host().contains(':') { format!("[{}]", parsed.host()) } else { parsed.host().to_owned() };
    let clean = format!("{}://{host}:{}{path}", parsed.scheme(), parsed.port());
    Ok((clean.parse().map_err(|_| bad("which is not a valid address"))?, credentials))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_server_url_formats() {
        for (list, wanted) in [
            ("a", vec!["nats://a:4222"]),
            ("a:1, nats://b ,tls://c:3,", vec!["nats://a:1", "nats://b:4222", "tls://c:3"]),
            ("nats://[::1]:5,::", vec![]),
            ("nats://[::1]:5", vec!["nats://[::1]:5"]),
            ("nats://a:4222/path?query", vec!["nats://a:4222"]),
            ("wss://u:p@a/nats?query,ws://b:8080", vec!["wss://a/nats", "ws://b:8080/"]),
            ("a:1,u:p%2C@b", vec!["nats://a:1", "nats://b:4222"]),
            ("t@a,t@b", vec!["nats://a:4222", "nats://b:4222"]),
            ("a,nats://t@b", vec!["nats://a:4222", "nats://b:4222"]),
            ("a,a:4222", vec!["nats://a:4222"]),
        ] {
            let parsed = parse("it", list).map(|servers| servers.addresses).unwrap_or_default();
            let urls: Vec<&str> = parsed.iter().map(ServerAddr::as_url_str).collect();
            assert_eq!(urls, wanted, "{list}");
        }
    }
}
