//! The delivery path: a connection that drops or rejects messages, and a stream that accepts only some
//! events.

use super::{FAULT_PHASE, Schedule, stamp};
use crate::publish::outbox::Dispatched;
use crate::watcher::daemon::{AlertLink, DeliveryReport, LinkNews, Order, Published, Stored, Wake};

impl Schedule {
    pub(super) fn link(&mut self) {
        let link = AlertLink { generation: self.generation, up: self.up, max_payload: 1 << 20 };
        self.later(0, Wake::Delivery(DeliveryReport::Link(link)));
    }

    pub(super) fn connect(&mut self) {
        (self.up, self.refused) = (true, false);
        self.generation += 1;
        self.news.push(LinkNews::Connected);
        self.link();
    }

    /// Closes the connection, and drops the events that are still in flight to the server.
    pub(super) fn disconnect(&mut self) {
        self.up = false;
        self.in_flight.clear();
        self.link();
    }

    /// Delivers all in-flight events to the server.
    pub(super) fn flush_to_server(&mut self) {
        for Dispatched { outgoing, .. } in std::mem::take(&mut self.in_flight) {
            self.arrived.push(outgoing);
        }
    }

    pub(super) fn deliver(&mut self, order: Order) {
        assert!(
            !self.sent_leaving || matches!(order, Order::Confirm { .. }),
            "nothing is told after the farewell"
        );
        match order {
            Order::Publish { batch, generation, confirm } => self.publish(batch, generation, confirm),
            Order::Confirm { generation } => self.confirm(generation),
            Order::Store { event, generation } => self.store(*event, generation),
            Order::Heartbeat(heartbeat) => self.last_heartbeat = Some(*heartbeat),
        }
    }

    fn publish(&mut self, batch: Vec<Dispatched>, generation: u64, confirm: bool) {
        let mut published = Published { generation, ..Published::default() };
        let mut takes = self.up && generation == self.generation;
        for event in batch {
            takes &= self.now >= FAULT_PHASE || !self.random.one_in(50);
            if !takes {
                published.not_accepted.push(event.place);
                continue;
            }
            published.accepted.push((event.place, stamp(self.now)));
            if self.refused {
                let subject = event.outgoing.subject;
                self.reject(subject);
            } else {
                self.in_flight.push_back(event);
            }
        }
        let any = !published.accepted.is_empty();
        self.later(0, Wake::Delivery(DeliveryReport::Published(published)));
        match (confirm, any) {
            (true, true) => self.confirm(generation),
            (true, false) => {
                self.later(0, Wake::Delivery(DeliveryReport::Confirmed { generation, passed: false }));
            }
            (false, _) => {}
        }
    }

    /// Simulates the server denying a publish. If alerts share the polling connection, the watcher learns of
    /// the denial when the epoch ends, and otherwise immediately.
    fn reject(&mut self, subject: String) {
        if self.config.shared {
            self.news.push(LinkNews::Refused { subject, publish: true });
        } else {
            self.later(1, Wake::Delivery(DeliveryReport::Refused { subject }));
        }
    }

    fn confirm(&mut self, generation: u64) {
        let passed = self.up && generation == self.generation && !self.random.one_in(20);
        if passed {
            self.flush_to_server();
        }
        let after = if passed { 2 + self.within(100) } else { 1_000 };
        self.later(after, Wake::Delivery(DeliveryReport::Confirmed { generation, passed }));
    }

    fn store(&mut self, event: Dispatched, generation: u64) {
        let Dispatched { place, outgoing } = event;
        let trouble = self.now < FAULT_PHASE;
        let connected = self.up && generation == self.generation;
        let refused = trouble && connected && self.random.one_in(5);
        let silent = !connected || (trouble && self.random.one_in(5));
        let not_yet =
            |reason: &str, refused| Stored::NotYet { reason: reason.into(), hint: String::new(), refused };
        let outcome = match (refused, silent) {
            (true, _) => not_yet("the stream refused it", true),
            (_, true) => not_yet("no stream has acknowledged it in time", false),
            _ => Stored::Done,
        };
        // The event may have been stored even though its acknowledgement is lost.
        if !refused && connected && (!silent || self.random.one_in(2)) {
            self.arrived.push(outgoing);
        }
        let after = if silent { 5_000 } else { 2 + self.within(100) };
        self.later(after, Wake::Delivery(DeliveryReport::Stored { place, generation, outcome }));
    }
}
