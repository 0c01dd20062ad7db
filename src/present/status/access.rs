//! Access to the status page: the address to listen on, the accepted clients, and the accepted host names.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Parses the value of `--listen`. A port alone means localhost only; any other address must be complete.
///
/// # Errors
///
/// A message that says what to write instead.
pub(crate) fn listen_address(text: &str) -> Result<SocketAddr, String> {
    let digits = text.strip_prefix("localhost:").unwrap_or(text.trim_prefix(':'));
    if let Ok(port) = digits.parse::<u16>() {
        return Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
    }
    text.parse().map_err(|_| {
        "expected a port like 7778, or an IP address with a port like 0.0.0.0:7778 or [::1]:7778".to_owned()
    })
}

/// Returns the addresses to try for `--listen`, in order. On Linux, `[::]` accepts IPv4 too, but a kernel that was
/// booted with `ipv6.disable=1` cannot create its socket.
pub(crate) fn bind_addresses(listen: SocketAddr) -> Vec<SocketAddr> {
    let ipv4 = (listen.ip() == Ipv6Addr::UNSPECIFIED).then(|| (Ipv4Addr::UNSPECIFIED, listen.port()).into());
    [listen].into_iter().chain(ipv4).collect()
}

/// Parses a value of `--listen-host`.
///
/// # Errors
///
/// A message that says what to write instead.
pub(crate) fn host_name(text: &str) -> Result<String, String> {
    let fits = |character: char| character.is_ascii_alphanumeric() || "-_.".contains(character);
    if text.is_empty() || text.len() > 253 || !text.chars().all(fits) {
        return Err("expected a host name without a port, like metawatch.example.org".to_owned());
    }
    Ok(text.to_ascii_lowercase())
}

/// Whether a connection from `peer` may read the status page and its data, which name the streams of all
/// accounts. Other hosts may only if `--listen-host` gives at least one of the `names`.
///
/// The rest of 127.0.0.0/8 doesn't count as this host, because Istio's sidecar relays the requests of other
/// pods from 127.0.0.6.
pub(crate) fn may_read_status(peer: IpAddr, listen: IpAddr, names: &[String]) -> bool {
    // A listener on one specific address can't be reached through localhost, and this host's own clients
    // connect to it from that same address.
    let this_host = [Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into(), listen.to_canonical()];
    !names.is_empty() || this_host.contains(&peer.to_canonical())
}

/// Whether to serve a request with this `Host` header.
///
/// This prevents DNS rebinding, in which a hostile website points its own name at our address. The browser
/// still sends that name as `Host`, so we accept only IP addresses, `localhost` and the names given with
/// `--listen-host`.
pub(crate) fn is_our_host(host: &str, names: &[String]) -> bool {
    if let Some(rest) = host.strip_prefix('[') {
        let Some((address, port)) = rest.split_once(']') else { return false };
        return address.parse::<Ipv6Addr>().is_ok() && is_port(port);
    }
    let (bare, port) = host.split_at(host.find(':').unwrap_or(host.len()));
    let bare = bare.trim_suffix('.');
    let is_named = names.iter().any(|name| bare.eq_ignore_ascii_case(name));
    is_port(port) && (is_named || bare.parse::<IpAddr>().is_ok() || bare.eq_ignore_ascii_case("localhost"))
}

fn is_port(text: &str) -> bool {
    let is_number =
        |text: &str| (1..=5).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_digit());
    text.is_empty() || text.strip_prefix(':').is_some_and(is_number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ipv6_wildcard_falls_back_to_ipv4() {
        for expected in [&["[::]:7778", "0.0.0.0:7778"][..], &["[::1]:7778"], &["0.0.0.0:7778"]] {
            let addresses = bind_addresses(listen_address(expected[0]).unwrap());
            assert_eq!(addresses.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn bare_port_listens_on_localhost() {
        let read = |text| listen_address(text).map(|address| address.to_string());
        for (text, address) in [
            ("8222", "127.0.0.1:8222"),
            (":8222", "127.0.0.1:8222"),
            ("0", "127.0.0.1:0"),
            ("localhost:80", "127.0.0.1:80"),
            ("0.0.0.0:8222", "0.0.0.0:8222"),
            ("[::1]:8222", "[::1]:8222"),
        ] {
            assert_eq!(read(text).as_deref(), Ok(address));
        }
        for text in ["", ":", "65536", "host:8222", "127.0.0.1", "::1", "*:8222", "http://127.0.0.1:8222"] {
            assert!(read(text).is_err(), "{text}");
        }
    }

    #[test]
    fn other_hosts_need_listen_host() {
        for (peer, listen, is_this_host) in [
            ("127.0.0.1", "127.0.0.1", true),
            ("127.0.0.1", "0.0.0.0", true),
            ("::1", "::", true),
            ("::ffff:127.0.0.1", "::", true),
            ("192.0.2.1", "192.0.2.1", true),
            ("192.0.2.2", "192.0.2.1", false),
            ("192.0.2.1", "0.0.0.0", false),
            ("127.0.0.6", "0.0.0.0", false),
            ("::ffff:192.0.2.2", "::", false),
            ("2001:db8::2", "::", false),
        ] {
            let may_read = |names| may_read_status(peer.parse().unwrap(), listen.parse().unwrap(), names);
            assert_eq!(may_read(&[]), is_this_host, "{peer} to {listen}");
            assert!(may_read(&["page.example.org".to_owned()]), "{peer} to {listen}");
        }
    }

    #[test]
    fn unlisted_host_names_are_rejected() {
        let names = ["page.example.org".to_owned()];
        for host in [
            "localhost",
            "LOCALHOST:8222",
            "localhost.:8222",
            "127.0.0.1:8222",
            "10.1.2.3",
            "[::1]",
            "[::1]:8222",
            "page.example.org",
            "Page.Example.Org:443",
        ] {
            assert!(is_our_host(host, &names), "{host}");
        }
        for host in [
            "",
            "evil.example",
            "localhost.evil.example",
            "127.0.0.1.evil.example:8222",
            "page.example.org.evil.example",
            "user@localhost",
            "localhost:8222:1",
            "localhost:port",
            "[::1",
            "[evil.example]:80",
            "[::1]evil",
            "127.0.0.1/",
            "localhost\u{0}",
        ] {
            assert!(!is_our_host(host, &names), "{host:?}");
        }
    }
}
