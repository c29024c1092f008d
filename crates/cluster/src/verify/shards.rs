//! Extends a comparison to the shards other than 0. The leader of each compares its replicas, and the results are added up by node.
//!
//! ```text
//! request   shard:u32 is_background:u8        little-endian
//! answer    1 report | 2 error | 3            3: the shard has only one replica
//! ```

use super::leader::{CompareError, Comparison, Pace};
use super::report::{MemberResult, Report, Verdict};
use crate::shards::ShardManager;
use base::{Reader, Truncated};
use replication::MemberId;
use service::Server;
use sharding::node_of;

/// Compares the replicas of a shard that this node leads.
pub(crate) async fn answer(main: &Server, body: &[u8]) -> Result<Vec<u8>, Truncated> {
    let mut reader = Reader::new(body);
    let (shard, pace) = (reader.u32()?, if reader.u8()? == 0 { Pace::Full } else { Pace::Background });
    let compared = match ShardManager::of(main).replica(shard) {
        None => Err(CompareError::Deposed),
        Some(replica) if replica.cluster().members().replicas().count() < 2 => return Ok(vec![3]),
        Some(replica) => async { Comparison::new(&replica.server)?.run(pace).await }.await,
    };
    Ok(match compared {
        Ok(report) => {
            let mut out = vec![1];
            report.encode(&mut out);
            out
        }
        Err(reason) => [&[2], reason.to_string().as_bytes()].concat(),
    })
}

/// Adds the results of all other shards to that of shard 0. If a shard cannot be compared, the leader counts as unchecked.
pub(super) async fn compare_all(main: &Server, report: &mut Report, pace: Pace) {
    let Some(cluster) = &main.node.cluster else { return };
    let numbers: Vec<u32> = main.shards().map().active().skip(1).map(|(number, _)| number).collect();
    for shard in numbers {
        let request = [&shard.to_le_bytes()[..], &[u8::from(pace == Pace::Background)]].concat();
        let compared = match ShardManager::of(main).ask_to_compare(shard, request).await.as_deref() {
            Ok([1, bytes @ ..]) => {
                Report::decode(&mut Reader::new(bytes)).map_err(|_| "the answer is malformed".to_owned())
            }
            Ok([2, reason @ ..]) => Err(String::from_utf8_lossy(reason).into_owned()),
            Ok([3]) => continue,
            Ok(_) => Err("its leader does not know the request".to_owned()),
            Err(error) => Err(error.to_string()),
        };
        match compared {
            Ok(part) => {
                report.compared_count += part.compared_count;
                report.skipped_count += part.skipped_count;
                for result in part.members {
                    add(report, shard, MemberResult { member: MemberId(node_of(result.member)), ..result });
                }
            }
            Err(exclusion) => {
                add(
                    report,
                    shard,
                    MemberResult { member: cluster.me(), verdict: Verdict::Unchecked, key_count: 0, exclusion },
                );
            }
        }
    }
}

/// Adds the result of one replica to that of its node, which keeps the worst verdict.
fn add(report: &mut Report, shard: u32, mut result: MemberResult) {
    let order = [Verdict::Consistent, Verdict::Unchecked, Verdict::Disputed, Verdict::Diverged];
    let severity = |verdict| order.iter().position(|other| *other == verdict);
    if !result.exclusion.is_empty() {
        result.exclusion = format!("shard {shard}: {}", result.exclusion);
    }
    if result.verdict.differs() {
        tracing::error!(shard, node = result.member.0, keys = result.key_count, "a replica differs from the others");
    }
    match report.members.iter_mut().find(|known| known.member == result.member) {
        Some(known) => {
            known.key_count += result.key_count;
            if severity(known.verdict) < severity(result.verdict) {
                (known.verdict, known.exclusion) = (result.verdict, result.exclusion);
            }
        }
        None => report.members.push(result),
    }
}
