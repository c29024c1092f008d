//! The methods of messages, each of which leads to `publish.rs` or `consume.rs`; and transactions.

use crate::access::Permission;
use crate::changes;
use crate::channel::{Confirms, Settled, Transaction};
use crate::connection::AmqpConnection;
use crate::consume::Wish;
use crate::refusal::{Refusal, Stop};
use keyspace::queue::parse_id;
use std::sync::Arc;
use wire::amqp::{Method, Table};

/// The argument `x-priority` of basic.consume.
fn priority_of(arguments: &Table<'_>) -> Result<i32, Refusal> {
    let Some(priority) = arguments.find(b"x-priority") else { return Ok(0) };
    let priority = priority.as_int().and_then(|priority| i32::try_from(priority).ok());
    priority.ok_or_else(|| Refusal::precondition_failed("invalid arg 'x-priority' for consumer: a number is needed"))
}

impl AmqpConnection {
    /// Answers the methods of messages. Returns false if it is another one.
    pub(super) async fn answer_message_method(&mut self, number: u16, method: &Method<'_>) -> Result<bool, Stop> {
        match *method {
            // Others are answered at once.
            Method::Publish { .. } => return Err(Refusal::not_implemented("immediate=true").into()),
            Method::Ack { tag, multiple } => self.settle_tag(number, tag, multiple, Settled::Done).await?,
            Method::Nack { tag, multiple, requeue } => {
                let how = if requeue { Settled::Returned } else { Settled::Rejected };
                self.settle_tag(number, tag, multiple, how).await?;
            }
            Method::Reject { tag, requeue } => {
                let how = if requeue { Settled::Returned } else { Settled::Rejected };
                self.settle_tag(number, tag, false, how).await?;
            }
            Method::Recover { requeue } | Method::RecoverAsync { requeue } => {
                if !requeue {
                    return Err(Refusal::not_implemented("requeue=false").into());
                }
                self.stop_waiting(number).await?;
                let channel = self.channel(number);
                let held = std::mem::take(&mut channel.held);
                for held in held.values() {
                    channel.release(held);
                }
                self.settle(Settled::Returned, held.into_values()).await?;
                if matches!(method, Method::Recover { .. }) {
                    self.say(number, &Method::RecoverOk {});
                }
            }
            Method::Qos { prefetch_bytes, prefetch_count, is_global } => {
                if prefetch_bytes != 0 {
                    return Err(Refusal::not_implemented(format_args!("prefetch_size!=0 ({prefetch_bytes})")).into());
                }
                self.stop_waiting(number).await?;
                let channel = self.channel(number);
                let limit = if is_global { &mut channel.prefetch_all } else { &mut channel.prefetch };
                *limit = u32::from(prefetch_count);
                self.say(number, &Method::QosOk {});
            }
            Method::Consume { queue, tag, no_ack, exclusive, no_wait, arguments, .. } => {
                let queue = self.named(number, queue)?;
                if arguments.find(b"x-stream-offset").is_some() {
                    let text = "invalid arg 'x-stream-offset' for consumer: only streams have offsets";
                    return Err(Refusal::precondition_failed(text).into());
                }
                let priority = priority_of(&arguments)?;
                let tag =
                    self.consume(number, &queue, &Wish { tag, no_ack, is_exclusive: exclusive, priority }).await?;
                if !no_wait {
                    self.say(number, &Method::ConsumeOk { tag: &tag });
                }
            }
            Method::Cancel { tag, no_wait } => {
                self.cancel(number, tag).await?;
                if !no_wait {
                    self.say(number, &Method::CancelOk { tag });
                }
            }
            Method::CancelOk { .. } => {}
            Method::Get { queue, no_ack, .. } => {
                let queue = self.named(number, queue)?;
                self.flush_settled().await?;
                self.get(number, &queue, no_ack).await?;
            }
            Method::ConfirmSelect { no_wait } => {
                let channel = self.channel(number);
                if channel.transaction.is_some() {
                    return Err(Refusal::precondition_failed("cannot switch from tx to confirm mode").into());
                }
                channel.confirms.get_or_insert_with(Confirms::default);
                if !no_wait {
                    self.say(number, &Method::ConfirmSelectOk {});
                }
            }
            Method::TxSelect {} => {
                let channel = self.channel(number);
                if channel.confirms.is_some() {
                    return Err(Refusal::precondition_failed("cannot switch from confirm to tx mode").into());
                }
                channel.transaction.get_or_insert_with(Transaction::default);
                self.say(number, &Method::TxSelectOk {});
            }
            Method::TxCommit {} => self.commit(number).await?,
            Method::TxRollback {} => {
                let channel = self.channel(number);
                let transaction = channel.transaction.as_mut().map(std::mem::take);
                let transaction =
                    transaction.ok_or_else(|| Refusal::precondition_failed("channel is not transactional"))?;
                // The client has its messages still.
                channel.held.extend(transaction.settled.into_iter().map(|(tag, held, _)| (tag, held)));
                self.say(number, &Method::TxRollbackOk {});
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// tx.commit: the messages are in their queues and the acknowledged ones are done, or neither. Then follows what is
    /// to be done with messages that are returned or rejected.
    async fn commit(&mut self, number: u16) -> Result<(), Stop> {
        let transaction = self.channel(number).transaction.take();
        let transaction = transaction.ok_or_else(|| Refusal::precondition_failed("channel is not transactional"))?;
        if let Err(stop) = self.run_transaction(&transaction).await {
            // The channel ends, and returns the messages that the client has settled.
            self.channel(number).transaction = Some(transaction);
            return Err(stop);
        }
        for reply in &transaction.replies {
            self.send_reply(number, reply);
        }
        let channel = self.channel(number);
        channel.transaction = Some(Transaction::default());
        let (mut returned, mut rejected) = (Vec::new(), Vec::new());
        for (_, held, how) in transaction.settled {
            channel.release(&held);
            match how {
                Settled::Done => {}
                Settled::Returned => returned.push(held),
                Settled::Rejected => rejected.push(held),
            }
        }
        self.settle(Settled::Returned, returned.into_iter()).await?;
        self.settle(Settled::Rejected, rejected.into_iter()).await?;
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        let queues = transaction.addressed.iter().map(|(_, one)| one.queue());
        changes::drop_strays(&broker, &vhost, transaction.deletions, queues).await;
        for (_, one) in transaction.addressed.iter().filter(|(_, one)| one.has_follow_up()) {
            one.follow_up(&broker, &vhost, false).await;
        }
        self.say(number, &Method::TxCommitOk {});
        Ok(())
    }

    /// Runs the command for what must happen together.
    async fn run_transaction(&mut self, transaction: &Transaction) -> Result<(), Stop> {
        // The user's permissions may have changed since it published.
        for (resource, name) in &transaction.destinations {
            self.access().check(Permission::Write, *resource, name)?;
        }
        if !transaction.replies.is_empty() {
            self.access().check_direct_reply()?;
        }
        let Transaction { messages, addressed, settled, .. } = transaction;
        let terms: Vec<String> = addressed.iter().map(|(index, one)| format!("{index} {}", one.terms())).collect();
        let mut words: Vec<&[u8]> = vec![b"AMQP", b"COMMIT", messages];
        for ((_, one), terms) in addressed.iter().zip(&terms) {
            words.extend([&one.queue()[..], b"ADD", terms.as_bytes()]);
        }
        for (_, held, _) in settled.iter().filter(|(_, _, how)| *how == Settled::Done) {
            let (_, queue) = parse_id(&held.id).expect("a job gave it this id");
            words.extend([queue, b"DONE", &held.id]);
        }
        if words.len() == 3 {
            return Ok(());
        }
        Ok(self.store_messages(&words).await?)
    }
}
