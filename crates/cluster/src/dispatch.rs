//! Passes each connection and each request of another node to the code that serves it.
//!
//! Frames are received on the accepting thread. Everything else runs on the server's threads.

use crate::blobs::transfer;
use crate::compat;
use crate::forwarding;
use crate::member::coordinator::Coordinator;
use crate::member::{copy, features};
use crate::membership::{clock, discovery, fencing, join, own_address, removal, replacement, split_brain};
use crate::shards::messages::{inbox, redirect};
use crate::shards::{events, replica, reports, snapshot, steps, subscriptions, tickets, to_shard, unblock};
use net::future::BoxFuture;
use net::handshake::{Incoming, Purpose};
use net::identity::Peer;
use net::port::receive_frames;
use net::rpc::{self, Kind, Responder};
use net::stream::Stream;
use placement::NodeId;
use routing::call::{Answer, Call};
use routing::remote_client::Profile;
use service::executor::{Arrived, Link, run_batch};
use service::shards::remote_clients::Listing;
use std::collections::{BTreeMap, HashMap};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

/// Serves a connection to a member, unless it comes from another cluster or from a clone, or is meant for another member.
///
/// # Errors
/// `PermissionDenied`, with the reason.
pub(crate) fn admit(
    coordinator: &Arc<Coordinator>,
    stream: Stream,
    source: SocketAddr,
    Incoming { purpose, peer }: Incoming,
) -> io::Result<()> {
    let refused = |why: String| io::Error::new(io::ErrorKind::PermissionDenied, why);
    let (identity, source_host) = (&coordinator.identity, source.ip().to_canonical().to_string());
    if purpose.has_frames() {
        fencing::check_contact(coordinator, peer.as_ref(), &source_host);
    }
    let mut registration = None;
    if let Some(peer) = &peer {
        let member = peer.member;
        if peer.cluster != identity.cluster {
            split_brain::note_contact(coordinator, peer, &source_host);
            let cluster = base::hex::encode(&peer.cluster.0);
            return Err(refused(format!("the peer is member {member} of another cluster, {cluster}")));
        }
        let duplicate = || refused(format!("the peer is a clone of member {member}, which is already connected"));
        if identity.book.is_duplicate(peer) {
            return Err(duplicate());
        }
        if !peer.is_relayed() {
            identity.book.learn(member, peer.endpoints(&source_host));
        }
        replacement::check_contact(coordinator, peer);
        if let Some(expected) = peer.expected.filter(|expected| *expected != identity.member) {
            return Err(refused(format!("the peer expects member {expected} at this address")));
        }
        if purpose.has_frames() {
            registration = Some(identity.book.register(peer).ok_or_else(duplicate)?);
        }
    }
    // A relayed connection may carry frames.
    let runtime =
        if purpose.is_timely() || purpose == Purpose::Relay { Handle::current() } else { coordinator.runtime.clone() };
    let coordinator = Arc::clone(coordinator);
    net::tasks::spawn_on(&runtime, async move {
        serve(coordinator, stream, source, peer, purpose).await;
        drop(registration);
    });
    Ok(())
}

/// `peer` is the member that has opened the connection, if it has named itself.
async fn serve(
    coordinator: Arc<Coordinator>,
    stream: Stream,
    source: SocketAddr,
    peer: Option<Peer>,
    purpose: Purpose,
) {
    let served = async {
        let mut stream = stream.move_to_current_runtime()?;
        if let Some(neighbor) = peer.as_ref().filter(|peer| !peer.is_relayed()) {
            stream = stream.on_link_to(neighbor.member, &coordinator.identity.routes);
        }
        let member = peer.as_ref().map(|peer| peer.member);
        match purpose {
            Purpose::Urgent | Purpose::Bulk => {
                let deliver = |frame| {
                    if coordinator.takes_frames() {
                        coordinator.cluster().receive(frame);
                    }
                    true
                };
                receive_frames(stream, deliver).await
            }
            Purpose::ShardFrames => replica::receive_frames(&coordinator, stream).await,
            Purpose::SharedFrames => replica::receive_shared_frames(&coordinator, stream).await,
            Purpose::ShardCopy => snapshot::receive(&coordinator, stream).await,
            Purpose::Requests => serve_requests(&coordinator, stream, member.map(|member| member.0)).await,
            Purpose::ShardClient => to_shard::serve(&coordinator, stream, member).await,
            Purpose::Join => join::serve(&coordinator, stream).await,
            Purpose::Copy => copy::receive_snapshot(&coordinator, stream).await,
            Purpose::Client => forwarding::serve(&coordinator, stream, member).await,
            Purpose::FramedClient => forwarding::serve_framed(&coordinator, stream, member).await,
            Purpose::SharedClients => compat::shared_clients::serve(&coordinator, stream, member).await,
            Purpose::Address => own_address::serve(&coordinator, stream).await,
            Purpose::BlobFiles => transfer::serve(&coordinator, stream).await,
            Purpose::Features => features::serve(&coordinator.node, stream).await,
            Purpose::Catalog => crate::member::catalog::serve(&coordinator.server, stream).await,
            Purpose::Digests => crate::verify::follower::serve(&coordinator.server, stream).await,
            Purpose::Discovery => discovery::serve(&coordinator, stream).await,
            Purpose::Gossip => crate::member::gossip::serve(&coordinator, stream).await,
            Purpose::Clock => clock::serve(&coordinator.node, stream).await,
            Purpose::Relay => {
                net::relay::serve(stream, coordinator.cluster().members(), &coordinator.credentials).await
            }
            Purpose::Removal => removal::serve(&coordinator, stream).await,
        }
    };
    if let Err(error) = served.await {
        tracing::debug!(peer = %source, ?purpose, %error, "a connection from another node was closed");
    }
}

/// Answers a request other than a call, from any node.
pub(crate) fn answer(
    coordinator: Arc<Coordinator>,
    kind: Kind,
    body: Vec<u8>,
) -> BoxFuture<'static, io::Result<Vec<u8>>> {
    Box::pin(async move {
        let malformed = |_| io::Error::from(io::ErrorKind::InvalidData);
        match kind {
            Kind::Report => reports::receive(&coordinator.server, &body).map(|()| Vec::new()).map_err(malformed),
            Kind::Events => events::receive(&coordinator.server, &body).map_err(malformed),
            Kind::Messages => inbox::receive(&coordinator.server, &body).map_err(malformed),
            Kind::Invalidations => redirect::answer(&coordinator.server, &body).map_err(malformed),
            Kind::Subscriptions | Kind::TrackingSubscriptions => {
                subscriptions::receive(&coordinator.server, &body, kind == Kind::TrackingSubscriptions)
                    .map_err(malformed)
            }
            Kind::Lease => crate::blobs::lessor::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Message => Ok(crate::shards::protocols::deliver(&coordinator.server, &body).await),
            Kind::Health => Ok(coordinator.server.operations().health_report(&coordinator.server)),
            Kind::Sample => Ok(service::stats::nodes::answer(&coordinator.server)),
            Kind::Ping => Ok(Vec::new()),
            Kind::Departure => Ok(crate::admin::departure::answer(&coordinator.server).await),
            Kind::Stopping => Ok(forwarding::stop::answer(&coordinator.server, &body)),
            Kind::Unblock => Ok(unblock::answer(&coordinator.server, &body)),
            Kind::Step => steps::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Broker => Ok(crate::shards::brokers::answer(&coordinator, &body).await),
            Kind::Pin | Kind::PinnedBytes => crate::shards::pins::answer(&coordinator, &body).await.map_err(malformed),
            Kind::Compare => crate::verify::shards::answer(&coordinator.server, &body).await.map_err(malformed),
            Kind::Ticket => Ok(tickets::answer(&coordinator.server, &body).await),
            Kind::Answer
            | Kind::Call
            | Kind::TicketedCall
            | Kind::Cancel
            | Kind::Unwatch
            | Kind::ListClient
            | Kind::Meter
            | Kind::NextPart => Err(io::ErrorKind::InvalidData.into()),
        }
    })
}

/// Answers the requests on a connection that another node has opened. A malformed request gets an empty answer.
async fn serve_requests(coordinator: &Arc<Coordinator>, stream: Stream, node: Option<NodeId>) -> io::Result<()> {
    static LAST_NUMBER: AtomicU64 = AtomicU64::new(0);
    let watches = &coordinator.server.process.shards.watches;
    let link = Link { number: LAST_NUMBER.fetch_add(1, Ordering::Relaxed) + 1, node };
    assert!(link.number != Link::default().number, "the end of a link must not end the watches of this node's clients");
    let mut requests = Requests {
        coordinator,
        link,
        batches: BTreeMap::new(),
        running: HashMap::new(),
        running_count_max: 0,
        remote_clients: HashMap::new(),
    };
    let ended = rpc::serve(stream, &mut requests).await;
    watches.lock().retain(|_, watched| watched.link != link.number);
    if coordinator.server.has_failover() {
        coordinator.server.clients.channels().remote().stop_counting(|other, _| Some(other) == node);
    }
    ended
}

/// The state of a connection with requests. Dropping it cancels its calls, and removes its remote clients.
struct Requests<'c> {
    coordinator: &'c Arc<Coordinator>,
    link: Link,
    /// The quick calls that have just arrived, by shard.
    batches: BTreeMap<u32, Vec<Arrived>>,
    /// A call stops waiting when its sender is dropped.
    running: HashMap<u64, oneshot::Sender<()>>,
    /// With more senders, those of the calls that have ended are removed.
    running_count_max: usize,
    remote_clients: HashMap<u64, Listing>,
}

impl Requests<'_> {
    fn take_call(&mut self, body: Vec<u8>, has_ticket: bool, responder: Responder) {
        let Ok((ticket, call)) = Call::decode(body, has_ticket) else { return responder.send(Vec::new()) };
        if self.running_count_max < self.running.len() {
            self.running.retain(|_, cancel| !cancel.is_closed());
            self.running_count_max = 2 * self.running.len() + 64;
        }
        let (cancel, canceled) = oneshot::channel();
        self.running.insert(responder.id, cancel);
        let arrived = Arrived { call, ticket, responder, cancel: Box::pin(async { _ = canceled.await }) };
        if arrived.call.is_quick {
            self.batches.entry(arrived.call.shard).or_default().push(arrived);
        } else {
            self.start(arrived.call.shard, vec![arrived]);
        }
    }

    fn start(&self, shard: u32, calls: Vec<Arrived>) {
        if let Some(server) = self.coordinator.server.shards().server_of(shard) {
            return drop(tokio::spawn(run_batch(server, self.link, calls)));
        }
        for Arrived { ticket, responder, .. } in calls {
            responder.send_with(0, |out| match ticket {
                Some(ticket) => ticket.horizon.put(out),
                None => Answer::default().put(None, out),
            });
        }
    }
}

impl rpc::Handler for Requests<'_> {
    fn handle(&mut self, kind: Kind, body: Vec<u8>, responder: Responder) {
        let server = &self.coordinator.server;
        let id = responder.id;
        match kind {
            Kind::Call | Kind::TicketedCall => self.take_call(body, kind == Kind::TicketedCall, responder),
            Kind::Cancel => drop((self.running.remove(&id), self.remote_clients.remove(&id))),
            Kind::Unwatch => drop(server.shards().watches.lock().remove(&id)),
            Kind::ListClient => {
                let Ok((profile, session)) = Profile::decode(&body, server.host().users()) else {
                    return responder.send(Vec::new());
                };
                let listing = server.shards().remote_clients.list(&server.clients, &profile, session, responder);
                self.remote_clients.extend(listing.map(|listing| (id, listing)));
            }
            Kind::Meter => {
                responder.send(server.shards().remote_clients.meter(server.host().users(), &body).unwrap_or_default());
            }
            Kind::NextPart => {
                server.shards().remote_clients.request_part(body.try_into().map_or(0, u64::from_le_bytes), responder);
            }
            _ => {
                let coordinator = Arc::clone(self.coordinator);
                net::tasks::spawn(
                    async move { responder.send(answer(coordinator, kind, body).await.unwrap_or_default()) },
                );
            }
        }
    }

    fn end_batch(&mut self) {
        while let Some((shard, calls)) = self.batches.pop_first() {
            self.start(shard, calls);
        }
    }
}
