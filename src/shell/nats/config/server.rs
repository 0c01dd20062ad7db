//! Parses the list of servers, and takes the login out of the addresses.

use async_nats::ServerAddr;

use super::secret::{Secret, broken, percent_decode};
use crate::shell::failure::Failure;

/// The login in an address: `user:password@` or `token@`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Login {
    pub(super) user: Secret,
    pub(super) password: Option<Secret>,
}

/// A parsed list of servers. The addresses contain no secrets any more, so they may be shown.
#[derive(Debug)]
pub(super) struct Servers {
    pub(super) addresses: Vec<ServerAddr>,
    pub(super) login: Option<Login>,
}

/// Parses a comma-separated list. `name` identifies the list in errors.
pub(super) fn parse(name: &str, list: &str) -> Result<Servers, Failure> {
    let mut servers = Servers { addresses: Vec::new(), login: None };
    for text in list.split(',').map(str::trim).filter(|text| !text.is_empty()) {
        let (address, login) = parse_one(name, text)?;
        match (&servers.login, login) {
            // A connection has one login; silently choosing one of two would be a guess.
            (Some(first), Some(other)) if *first != other => {
                return Err(broken(
                    name,
                    "gives different logins for different servers",
                    "give one login for all of them, with --user and --password, or --creds",
                ));
            }
            (None, login) => servers.login = login,
            (Some(_), _) => {}
        }
        if !servers.addresses.contains(&address) {
            servers.addresses.push(address);
        }
    }
    if servers.addresses.is_empty() {
        return Err(broken(name, "contains no server", HINT));
    }
    Ok(servers)
}

const HINT: &str = "write nats://HOST:4222 or tls://HOST:4222, with commas between several";

fn parse_one(name: &str, text: &str) -> Result<(ServerAddr, Option<Login>), Failure> {
    // The text before the last `@` may be a password, even if the rest cannot be parsed.
    let shown = text.rsplit_once('@').map_or(text, |(_, address)| address);
    let bad = |what: &str| broken(name, &format!("names the server {shown:?}, {what}"), HINT);
    let parsed: ServerAddr = text.parse().map_err(|_| bad("which is not a valid address"))?;
    if parsed.is_websocket() {
        return Err(bad("but WebSocket is not supported"));
    }
    if parsed.host().is_empty() {
        return Err(bad("which has no host"));
    }
    let decode = |part: &str| {
        let bytes =
            percent_decode(part).ok_or_else(|| bad("whose login has an invalid %; write it as %25"))?;
        String::from_utf8(bytes).map(Secret::from).map_err(|_| bad("whose login is not UTF-8"))
    };
    let login = match parsed.username() {
        Some(user) => {
            Some(Login { user: decode(user)?, password: parsed.password().map(decode).transpose()? })
        }
        None => None,
    };
    // Built from its parts, without the path, the query and the login.
    let host =
        if parsed.host().contains(':') { format!("[{}]", parsed.host()) } else { parsed.host().to_owned() };
    let clean = format!("{}://{host}:{}", parsed.scheme(), parsed.port());
    Ok((clean.parse().map_err(|_| bad("which is not a valid address"))?, login))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_may_be_written_in_every_usual_way() {
        for (list, wanted) in [
            ("a", vec!["nats://a:4222"]),
            ("a:1, nats://b ,tls://c:3,", vec!["nats://a:1", "nats://b:4222", "tls://c:3"]),
            ("nats://[::1]:5,::", vec![]),
            ("nats://[::1]:5", vec!["nats://[::1]:5"]),
            ("nats://a:4222/path?query", vec!["nats://a:4222"]),
            ("a,a:4222", vec!["nats://a:4222"]),
        ] {
            let parsed = parse("it", list).map(|servers| servers.addresses).unwrap_or_default();
            let urls: Vec<&str> = parsed.iter().map(ServerAddr::as_url_str).collect();
            assert_eq!(urls, wanted, "{list}");
        }
    }
}
