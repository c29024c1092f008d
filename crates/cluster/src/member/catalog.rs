//! Sends changes of the catalog to the leader, and the committed catalog to the other members.
//!
//! ```text
//! message   bytes:u32 kind:u8 body                    big-endian; rows and changes as in `service::catalog::file`
//! PROPOSE   version:u64 client:u64 changes         ─► STORED closes:u8 rows, ROWS (the version is not the leader's), or REFUSED
//! PUSH      rows                                   ─► STORED
//! DESCRIBE                                         ─► ROWS: the member's own users and settings, before the upgrade
//! FETCH     version:u64                            ─► ROWS: the member's committed rows if they are newer, else none
//! ```
//!
//! Invariants: the leader applies changes only to the version for which they were computed. Only committed rows are pushed
//! or fetched, so a member without a copy of the keys needs nothing else.

use super::features::unable_to_read;
use super::view::view;
use base::{Reader, Truncated};
use config::redact::UserData;
use engine::acl::catalog::{Changes, Edit, Edited, Rows, version};
use engine::cluster::MemberState;
use net::handshake::{self, Purpose};
use net::stream::Stream;
use replication::MemberId;
use service::Server;
use service::catalog::file::{put_changes, put_rows, read_changes, read_rows};
use service::catalog::{Caller, CatalogError, EditorGuard, NO_CLIENT};
use service::readiness::has_quorum;
use std::io;
use std::sync::{Arc, Once};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

// The numbers are sent between nodes: never reuse one.
const PROPOSE: u8 = 1;
const PUSH: u8 = 2;
pub(crate) const DESCRIBE: u8 = 3;
const STORED: u8 = 4;
const ROWS: u8 = 5;
const REFUSED: u8 = 6;
const NOT_LEADER: u8 = 7;
const FETCH: u8 = 8;

/// Longest wait for a leader.
const LEADER_TIME_MAX: Duration = Duration::from_secs(10);
/// Longest wait for a member's answer. A member that does not answer at all is no longer ALIVE by then.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(4);
/// The same wait for a leader in [`change_rows`], whose callers can do without one.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(2);
/// Pause before another attempt.
const RETRY_AFTER: Duration = Duration::from_millis(50);
/// Pause between two checks for members with an old catalog.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// While there is no leader, a node that has a catalog asks for a newer one once in this many attempts.
const FETCH_TURNS: usize = 20;

async fn send(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let bytes = u32::try_from(message.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    stream.write_all(&[&bytes.to_be_bytes()[..], message].concat()).await?;
    stream.flush().await
}

async fn receive(stream: &mut Stream) -> io::Result<(u8, Vec<u8>)> {
    let (bytes, kind, mut body) = (stream.read_u32().await?.saturating_sub(1), stream.read_u8().await?, Vec::new());
    let read = (&mut *stream).take(u64::from(bytes)).read_to_end(&mut body).await?;
    if read < bytes as usize { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok((kind, body)) }
}

fn malformed(_: Truncated) -> io::Error {
    io::ErrorKind::InvalidData.into()
}

fn with_rows(kind: u8, rows: &Rows) -> Vec<u8> {
    let mut message = vec![kind];
    put_rows(&mut message, rows);
    message
}

async fn dial(server: &Server, id: MemberId) -> io::Result<Stream> {
    let member = server.node.cluster.as_ref().and_then(|cluster| cluster.members().get(id).cloned());
    let (member, credentials) = member.zip(server.cluster_credentials()).ok_or(io::ErrorKind::NotFound)?;
    timeout(ANSWER_TIME_MAX, handshake::dial_member(&member, credentials, Purpose::Catalog)).await?
}

async fn exchange(mut stream: Stream, message: &[u8], time_max: Duration) -> io::Result<(u8, Vec<u8>)> {
    let exchanged = async {
        send(&mut stream, message).await?;
        receive(&mut stream).await
    };
    timeout(time_max, exchanged).await?
}

/// Refuses an edit that would lock a user out of a member with an earlier release.
async fn ensure_readable(server: &Server, edit: &Edit, rows: &Rows) -> Result<(), CatalogError> {
    static WARNING: Once = Once::new();
    // The caller reports an edit that fails.
    let changes = server.changes_of(edit, rows).unwrap_or_default();
    for rule in server.new_rules(rows, &changes) {
        let blockers = unable_to_read(server, rule.feature).await.join("; ");
        if blockers.is_empty() {
            continue;
        }
        let refusal = rule.refusal(&blockers);
        if matches!(edit, Edit::Configure { .. }) {
            WARNING.call_once(|| {
                let error = UserData(&refusal);
                tracing::warn!(%error, "the changes of this node's configured users apply only here for now");
            });
        }
        return Err(CatalogError::LocksOut(refusal));
    }
    Ok(())
}

/// Has the leader commit an edit, and returns when all ALIVE members enforce it.
pub(crate) async fn submit(server: &Arc<Server>, caller: Option<&Caller>, edit: &Edit) -> Result<Edited, CatalogError> {
    let begun = Instant::now();
    let (mut rows, client) = (server.committed_rows(), caller.map_or(NO_CLIENT, |caller| caller.id));
    while begun.elapsed() < LEADER_TIME_MAX {
        ensure_readable(server, edit, &rows).await?;
        match server.commit_rows(|rows| server.recheck(caller, edit).and_then(|()| server.changes_of(edit, rows))).await
        {
            Ok((rows, changes)) => return spread(server, &rows).await.map(|()| Edited::of(&changes, false)),
            Err(CatalogError::NotLeader) => {}
            Err(error) => return Err(error),
        }
        let leader = server.node.cluster.as_ref().and_then(|cluster| cluster.leader().filter(|id| *id != cluster.me()));
        if let Some(leader) = leader
            && let Ok(stream) = dial(server, leader).await
        {
            // The users in memory are at least as new as `rows`, and the leader refuses older rows than its own.
            server.recheck(caller, edit)?;
            // An edit that fails here may succeed on the leader's newer rows.
            let changes = server.changes_of(edit, &rows);
            let mut message = [&[PROPOSE][..], &version(&rows).to_be_bytes(), &client.to_be_bytes()].concat();
            put_changes(&mut message, changes.as_ref().unwrap_or(&Changes::new()));
            match exchange(stream, &message, LEADER_TIME_MAX + ANSWER_TIME_MAX)
                .await
                .map_err(CatalogError::Unanswered)?
            {
                (STORED, closes) => {
                    let changes = changes?;
                    // The leader does not wait for this node unless it is ALIVE.
                    let (closes, committed) = closes.split_first().unwrap_or((&0, &[]));
                    server.accept_rows(Arc::new(
                        read_rows(&mut Reader::new(committed)).map_err(malformed).map_err(CatalogError::Unanswered)?,
                    ));
                    return Ok(Edited::of(&changes, *closes != 0));
                }
                (ROWS, newer) => {
                    rows = Arc::new(
                        read_rows(&mut Reader::new(&newer)).map_err(malformed).map_err(CatalogError::Unanswered)?,
                    );
                    server.accept_rows(Arc::clone(&rows));
                    continue;
                }
                (NOT_LEADER, _) => {}
                (_, error) => return Err(CatalogError::RefusedByLeader(String::from_utf8_lossy(&error).into_owned())),
            }
        }
        sleep(RETRY_AFTER).await;
    }
    Err(CatalogError::NoLeader)
}

/// Has the leader commit what `edit` returns for its rows, and returns the result.
pub(crate) async fn change_rows(server: Arc<Server>, edit: impl Fn(&Rows) -> Changes + Sync) -> io::Result<Arc<Rows>> {
    let begun = Instant::now();
    while begun.elapsed() < CHANGE_TIME_MAX {
        match server.commit_rows(|rows| Ok(edit(rows))).await {
            Ok((rows, _)) => return Ok(rows),
            Err(CatalogError::NotLeader) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        if let Some(rows) = propose(&server, &edit).await? {
            return Ok(rows);
        }
        sleep(RETRY_AFTER).await;
    }
    Err(io::Error::other(CatalogError::NoLeader))
}

/// One attempt of [`change_rows`] on a member that does not lead. Returns `None` if nothing was changed.
async fn propose(server: &Server, edit: &(impl Fn(&Rows) -> Changes + Sync)) -> io::Result<Option<Arc<Rows>>> {
    let leader = server.node.cluster.as_ref().and_then(|cluster| cluster.leader().filter(|id| *id != cluster.me()));
    let Some(leader) = leader else { return Ok(None) };
    let Ok(stream) = dial(server, leader).await else { return Ok(None) };
    let known = server.committed_rows();
    let changes = edit(&known);
    // The leader answers the version 0 with its rows, and does not wait for the other members then.
    let expected = if changes.is_empty() { 0 } else { version(&known) };
    let mut message = [&[PROPOSE][..], &expected.to_be_bytes(), &NO_CLIENT.to_be_bytes()].concat();
    put_changes(&mut message, &changes);
    let (kind, body) = exchange(stream, &message, LEADER_TIME_MAX + ANSWER_TIME_MAX).await?;
    let encoded = match kind {
        STORED => body.get(1..).unwrap_or_default(),
        ROWS => &body[..],
        NOT_LEADER => return Ok(None),
        _ => return Err(io::Error::other(String::from_utf8_lossy(&body))),
    };
    let rows = Arc::new(read_rows(&mut Reader::new(encoded)).map_err(malformed)?);
    server.accept_rows(Arc::clone(&rows));
    Ok((kind == STORED || edit(&rows).is_empty()).then_some(rows))
}

/// Answers another node.
pub(crate) async fn serve(server: &Arc<Server>, mut stream: Stream) -> io::Result<()> {
    let (kind, body) = timeout(LEADER_TIME_MAX, receive(&mut stream)).await??;
    let mut reader = Reader::new(&body);
    let answer = match kind {
        PROPOSE => {
            let mut number = || reader.array().map(u64::from_be_bytes).map_err(malformed);
            let (expected, client) = (number()?, number()?);
            answer_proposal(server, expected, client, read_changes(&mut reader).map_err(malformed)?).await
        }
        PUSH => {
            server.accept_rows(Arc::new(read_rows(&mut reader).map_err(malformed)?));
            vec![STORED]
        }
        DESCRIBE => with_rows(ROWS, &server.own_rows()),
        FETCH => {
            let (known, rows) = (reader.array().map(u64::from_be_bytes).map_err(malformed)?, server.committed_rows());
            if known < version(&rows) { with_rows(ROWS, &rows) } else { with_rows(ROWS, &Rows::new()) }
        }
        _ => return Err(io::ErrorKind::InvalidData.into()),
    };
    send(&mut stream, &answer).await
}

async fn answer_proposal(server: &Arc<Server>, expected: u64, client: u64, changes: Changes) -> Vec<u8> {
    if !server.uses_catalog() {
        return vec![NOT_LEADER];
    }
    let (editor, mut is_current) = (EditorGuard::new(server, client), false);
    let committed = server.commit_rows(|rows| {
        is_current = expected != 0 && expected == version(rows);
        Ok(if is_current { changes } else { Changes::new() })
    });
    let refused = |error: CatalogError| [&[REFUSED][..], error.to_string().as_bytes()].concat();
    match committed.await {
        Ok((rows, _)) if !is_current => with_rows(ROWS, &rows),
        Ok((rows, _)) => match spread(server, &rows).await {
            Ok(()) => [vec![STORED], with_rows(u8::from(editor.finish()), &rows)].concat(),
            Err(error) => refused(error),
        },
        Err(CatalogError::NotLeader) => vec![NOT_LEADER],
        Err(error) => refused(error),
    }
}

/// The members that may be running, and have not confirmed this version.
fn lagging(server: &Server, wanted: u64) -> Vec<(u64, MemberState)> {
    let Some(view) = view(&server.node, &server.settings) else { return Vec::new() };
    let confirmed = server.process.catalog().confirmed.lock();
    // After an election, members are UNKNOWN for up to a second.
    let running =
        view.members.iter().filter(|member| matches!(member.state, MemberState::Alive | MemberState::Unknown));
    let lags = |id: &u64| *id != view.me && confirmed.get(id).is_none_or(|version| *version < wanted);
    running.filter(|member| lags(&member.id)).map(|member| (member.id, member.state)).collect()
}

/// Sends committed rows to the members, and waits until each has confirmed them or is no longer ALIVE.
pub(crate) async fn spread(server: &Arc<Server>, rows: &Rows) -> Result<(), CatalogError> {
    let (wanted, begun) = (version(rows), Instant::now());
    let (mut pushes, mut asked) = (JoinSet::new(), Vec::new());
    loop {
        let lagging = lagging(server, wanted);
        if lagging.is_empty() || ANSWER_TIME_MAX < begun.elapsed() {
            return match lagging.iter().find(|(_, state)| *state == MemberState::Alive) {
                Some((id, _)) => Err(CatalogError::Unconfirmed(*id)),
                None => Ok(()),
            };
        }
        for (id, _) in lagging {
            if !asked.contains(&id) {
                asked.push(id);
                pushes.spawn(push(Arc::clone(server), id, wanted, with_rows(PUSH, rows)));
            }
        }
        if let Ok(None) = timeout(RETRY_AFTER, pushes.join_next()).await {
            sleep(RETRY_AFTER).await;
        }
    }
}

/// Sends rows to a member until it confirms them.
async fn push(server: Arc<Server>, id: u64, version: u64, message: Vec<u8>) {
    loop {
        if let Ok(stream) = dial(&server, MemberId(id)).await
            && let Ok((STORED, _)) = exchange(stream, &message, ANSWER_TIME_MAX).await
        {
            let mut confirmed = server.process.catalog().confirmed.lock();
            let known = confirmed.entry(id).or_default();
            *known = version.max(*known);
            return;
        }
        sleep(CHECK_INTERVAL).await;
    }
}

/// While this node leads, sends the catalog to members that have returned or joined.
pub(crate) async fn maintain(server: Arc<Server>) {
    net::tasks::spawn_needed(fetch_newer(Arc::clone(&server)));
    loop {
        sleep(CHECK_INTERVAL).await;
        let rows = server.committed_rows();
        if !rows.is_empty() && !server.must_forward() {
            // The next turn tries again.
            drop(spread(&server, &rows).await);
        }
    }
}

/// Asks each new leader for a newer catalog once: it may not know that this node has lost its copy. Without a leader,
/// asks the other members in turn.
async fn fetch_newer(server: Arc<Server>) {
    let Some(cluster) = &server.node.cluster else { return };
    let mut asked_leader = None;
    for turn in 0..usize::MAX {
        let leader = cluster.leader().filter(|_| has_quorum(cluster));
        if leader.is_none() || leader == Some(cluster.me()) {
            asked_leader = None;
            server.set_in_contact(cluster.serves());
        }
        let members = cluster.members();
        let others: Vec<_> = members.list().iter().map(|member| member.id).filter(|id| *id != cluster.me()).collect();
        let source = match leader {
            Some(leader) => Some(leader).filter(|id| *id != cluster.me() && Some(*id) != asked_leader),
            None if server.follows_catalog() => {
                let index = (turn / FETCH_TURNS).checked_rem(others.len());
                index.filter(|_| turn.is_multiple_of(FETCH_TURNS)).map(|index| others[index])
            }
            None => turn.checked_rem(others.len()).map(|index| others[index]),
        };
        if let Some(source) = source.filter(|_| server.uses_catalog()) {
            let request = [&[FETCH][..], &version(&server.committed_rows()).to_be_bytes()].concat();
            if let Ok(rows) = ask_for_rows(&server, source, &request).await {
                server.accept_rows(Arc::new(rows));
                asked_leader = leader.filter(|_| server.follows_catalog());
                server.set_in_contact(asked_leader.is_some());
            }
        }
        sleep(RETRY_AFTER).await;
    }
}

/// Sends a request that a member answers with its rows.
pub(crate) async fn ask_for_rows(server: &Server, id: MemberId, request: &[u8]) -> io::Result<Rows> {
    let (_, rows) = exchange(dial(server, id).await?, request, ANSWER_TIME_MAX).await?;
    read_rows(&mut Reader::new(&rows)).map_err(malformed)
}
