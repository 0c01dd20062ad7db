//! A program that was written for metawatch 0.9.0, and exchanges async-nats 0.51's types with it.

use async_nats::{Client, ServerAddr};
use metawatch::shell::config::ConnectConfig;
use metawatch::shell::connect::Link;
use metawatch::shell::publish::AlertConnection;

fn main() {
    let _ = |client: Client| metawatch::shell::ask::Asker::new(client);
    let _ = |client: Client| AlertConnection::Shared(client);
    let _ = |link: Link| -> Client { link.client };
    let _ = |config: ConnectConfig| -> Vec<ServerAddr> { config.servers };
}
