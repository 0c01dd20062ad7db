//! The streams of the simulated servers, and the JSZ replies that list them.

use serde_json::{Value, json};

use super::node::stamp;
use super::story::Story;
use crate::base::name::PeerId;
use crate::observe::asset_snapshot::{AssetListReply, TargetServer};
use crate::observe::inventory::InventoryRefresh;
use crate::watcher::daemon::Wake;

pub(super) struct Stream {
    pub(super) created: i64,
    pub(super) peers: Vec<String>,
}

impl Story {
    pub(super) fn create_stream(&mut self, peers: &[&str]) {
        let peers = peers.iter().map(|peer| (*peer).to_owned()).collect();
        self.streams.push(Stream { created: self.now, peers });
        for server in &mut self.world.groups[0].servers {
            let held = self.streams.iter().filter(|stream| stream.peers.contains(&server.name)).count();
            server.load.extend([("streams".into(), json!(held)), ("consumers".into(), json!(0))]);
        }
    }

    fn list_assets(&self, target: &TargetServer) -> Result<AssetListReply, String> {
        let group = &self.world.groups[0];
        let server = group.servers.iter().find(|server| server.name == target.name.as_str()).unwrap();
        let mut reply: Value = serde_json::from_str(&group.jsz(server).ok_or("no reply")?).unwrap();
        let detail = |(number, stream): (usize, &Stream)| {
            let others = stream.peers.iter().filter(|peer| **peer != server.name);
            let rows: Value =
                others.map(|name| json!({"peer": PeerId::of_server(name), "active": 1})).collect();
            json!({"name": format!("S{number}"), "state": {"last_seq": 9, "messages": 9},
                "cluster": {"leader": stream.peers[0], "replicas": rows}})
        };
        let own = self.streams.iter().enumerate().filter(|(_, stream)| stream.peers.contains(&server.name));
        let streams: Value = own.map(detail).collect();
        reply["data"]["account_details"] = json!([{"id": "APP", "name": "APP", "stream_detail": streams}]);
        let reply = AssetListReply::read(reply.to_string().as_bytes())?;
        if reply.is_from(&target.run) { Ok(reply) } else { Err("another run replied".to_owned()) }
    }

    pub(super) fn refresh_assets(&mut self, who: usize, refresh: InventoryRefresh) {
        let node = &self.nodes[who];
        let mut snapshot = refresh.begin(stamp(self.now, node.skew));
        for target in &refresh.targets {
            snapshot.add(
                target,
                if node.blind { Err("no connection".to_owned()) } else { self.list_assets(target) },
            );
        }
        self.wake(who, Wake::AssetsRefreshed(Box::new(refresh.finish(&snapshot, &snapshot))));
    }
}
