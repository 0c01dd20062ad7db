//! What a server reports about its connections to other servers (`STATSZ`). Only the fields that serve as
//! evidence are read.

use std::borrow::Cow;

use serde::Deserialize;

use super::fields::{Fields, Flaws};
use super::route::{self, ListedConnection, RouteTo};
use super::shapes::{Bounded, Object};
use crate::base::name::{Name, PeerId};

/// A decoded reply to `STATSZ`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Statsz {
    /// The server that responded.
    pub(crate) server: super::Server,
    /// The server's routes within its cluster, ordered by peer ID and without duplicates.
    pub(crate) routes: Vec<RouteTo>,
    /// How many routes could not be read or were beyond the first [`super::ROWS_MAX`]. If there are any, a
    /// server that is missing from [`Self::routes`] may still have a route.
    pub(crate) unreadable_routes: u32,
    /// The other clusters to which the server has a gateway connection, sorted and without duplicates.
    pub(crate) gateways: Vec<Name>,
    /// How many gateway connections could not be read or were beyond the first [`super::ROWS_MAX`].
    pub(crate) unreadable_gateways: u32,
    /// How many servers share the system account, including this one. Crashed servers are counted for
    /// minutes.
    pub(crate) active_servers: i64,
    /// The resident memory of the process in bytes; 0 if the server could not measure it.
    pub(crate) memory: Option<u64>,
    /// What was wrong with the reply, as in [`super::Reply::flaws`].
    pub(crate) flaws: Vec<String>,
}

impl Statsz {
    /// Returns the route to this server, if there is one.
    pub(crate) fn route_to(&self, peer: PeerId) -> Option<&RouteTo> {
        let place = self.routes.binary_search_by_key(&peer, |route| route.peer).ok()?;
        Some(&self.routes[place])
    }

    /// Whether the server has a gateway connection to this cluster.
    pub(crate) fn has_gateway_to(&self, cluster: &Name) -> bool {
        self.gateways.binary_search(cluster).is_ok()
    }
}

#[derive(Deserialize)]
pub(super) struct StatszData<'a> {
    #[serde(borrow)]
    routes: Option<Bounded<Object<Route<'a>>>>,
    #[serde(borrow)]
    gateways: Option<Bounded<Object<Gateway<'a>>>>,
    #[serde(default)]
    active_servers: i64,
    mem: Option<i64>,
}

#[derive(Deserialize)]
struct Route<'a> {
    #[serde(borrow, default)]
    name: Cow<'a, str>,
    rid: Option<u64>,
    received: Option<Object<Counts>>,
}

#[derive(Deserialize)]
struct Gateway<'a> {
    #[serde(borrow, default)]
    name: Cow<'a, str>,
}

#[derive(Deserialize)]
struct Counts {
    msgs: Option<u64>,
}

impl StatszData<'static> {
    /// Reads a malformed `STATSZ` object field by field, so that one bad value doesn't lose the others.
    pub(super) fn lenient(statsz: &Fields<'_>, flaws: &mut Flaws) -> Self {
        let route = |route: &Fields<'_>, flaws: &mut Flaws| {
            let received = route.object("received", flaws);
            let received = received.map(|counts| Object(Counts { msgs: counts.count("msgs", flaws) }));
            Route { name: route.text("name", flaws).into(), rid: route.count("rid", flaws), received }
        };
        let gateway =
            |gateway: &Fields<'_>, flaws: &mut Flaws| Gateway { name: gateway.text("name", flaws).into() };
        StatszData {
            routes: statsz.each("routes", flaws, route),
            gateways: statsz.each("gateways", flaws, gateway),
            active_servers: statsz.number("active_servers", flaws).unwrap_or_default(),
            mem: statsz.number("mem", flaws),
        }
    }
}

impl StatszData<'_> {
    pub(super) fn into_statsz(self, server: super::Server, flaws: Flaws) -> Statsz {
        let count = |unreadable: usize| u32::try_from(unreadable).unwrap_or(u32::MAX);
        let routes = self.routes.unwrap_or_default();
        let named = || routes.entries.iter().filter(|Object(route)| !route.name.is_empty());
        let unreadable_routes = routes.entries.len() - named().count() + routes.unread;
        let connection = |Object(route): &Object<Route<'_>>| ListedConnection {
            peer: PeerId::of_server(&route.name),
            id: route.rid,
            received: route.received.as_ref().and_then(|Object(counts)| counts.msgs),
        };
        let connections: Vec<_> = named().map(connection).collect();
        let sent = self.gateways.unwrap_or_default();
        let named = sent.entries.iter().filter(|Object(gateway)| !gateway.name.is_empty());
        let mut gateways: Vec<Name> = named.map(|Object(gateway)| Name::new(&gateway.name)).collect();
        let unreadable_gateways = sent.entries.len() - gateways.len() + sent.unread;
        gateways.sort_unstable();
        gateways.dedup();
        Statsz {
            server,
            routes: route::routes(&connections),
            unreadable_routes: count(unreadable_routes),
            gateways,
            unreadable_gateways: count(unreadable_gateways),
            active_servers: self.active_servers,
            memory: self.mem.and_then(|bytes| bytes.try_into().ok()),
            flaws: flaws.into_descriptions(),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::observe::wire::decode_statsz;

    #[test]
    fn deduplicates_routes() {
        let text = r#"{"server":{"name":"s1"},"statsz":{"active_servers":3,"routes":[
            {"rid":1,"name":"s3"},{"rid":2,"name":"s2"},{"rid":3,"name":"s3"}]}}"#;
        let statsz = decode_statsz(text.as_bytes()).unwrap();
        assert_eq!(statsz.active_servers, 3);
        assert_eq!(statsz.routes.len(), 2);
        let alone = r#"{"server":{"name":"s1"},"statsz":{"active_servers":1}}"#;
        assert!(decode_statsz(alone.as_bytes()).unwrap().routes.is_empty());
    }

    #[test]
    fn invalid_route_keeps_other_routes() {
        let statsz = |statsz: &str| {
            let text = format!(r#"{{"server":{{"name":"s1"}},"statsz":{statsz}}}"#);
            let statsz = decode_statsz(text.as_bytes()).unwrap();
            (statsz.routes.len(), statsz.unreadable_routes, statsz.active_servers, statsz.flaws.len())
        };
        let s2 = r#"{"name":"s2"}"#;
        assert_eq!(statsz(&format!(r#"{{"active_servers":3,"routes":[{s2},{{}},{s2}]}}"#)), (1, 1, 3, 0));
        assert_eq!(
            statsz(&format!(r#"{{"active_servers":"3","routes":[7,{s2},{{"name":1}}]}}"#)),
            (1, 2, 0, 3)
        );
        assert_eq!(statsz(r#"{"active_servers":3.9,"routes":"s2"}"#), (0, 1, 3, 1));
        assert_eq!(statsz(r#"{"active_servers":1e400,"routes":null}"#), (0, 0, i64::MAX, 1));
        for wrong in ["[]", "null", "{", "{} x"] {
            let text = format!(r#"{{"server":{{"name":"s1"}},"statsz":{wrong}}}"#);
            assert!(decode_statsz(text.as_bytes()).unwrap_err().server.is_some(), "{wrong}");
        }
    }
}
