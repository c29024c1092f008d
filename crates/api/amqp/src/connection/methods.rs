//! Dispatches the basic, confirm and tx methods to `publish.rs` and `consume.rs`, and commits transactions.

use crate::broker::sessions;
use crate::connection::AmqpConnection;
use crate::connection::channel::{Confirms, Transaction};
use crate::connection::consume::ConsumeOptions;
use crate::connection::state::Loss;
use crate::message::Settlement;
use crate::queues::store::{count_refused, needs_sync};
use crate::refusal::{MethodError, Refusal};
use service::executor::{CallError, ErrorCode};
use std::sync::Arc;
use values::queue::parse_id;
use wire::amqp::{Method, Table};

/// The argument `x-priority` of basic.consume.
fn priority_of(arguments: &Table<'_>) -> Result<i32, Refusal> {
    let Some(priority) = arguments.find(b"x-priority") else { return Ok(0) };
    let priority = priority.as_int().and_then(|priority| i32::try_from(priority).ok());
    priority.ok_or_else(|| Refusal::precondition_failed("invalid arg 'x-priority' for consumer: a number is needed"))
}

impl AmqpConnection {
    /// Handles the basic, confirm and tx methods. Returns false for any other method.
    pub(super) async fn handle_message_method(
        &mut self,
        number: u16,
        method: &Method<'_>,
    ) -> Result<bool, MethodError> {
        match *method {
            // The fast path has handled every publish without `immediate`.
            Method::Publish { .. } => return Err(Refusal::not_implemented("immediate=true").into()),
            Method::Ack { tag, multiple } => self.settle_tag(number, tag, multiple, Settlement::Ack).await?,
            Method::Nack { tag, multiple, requeue } => {
                let how = if requeue { Settlement::Requeue } else { Settlement::Reject };
                self.settle_tag(number, tag, multiple, how).await?;
            }
            Method::Reject { tag, requeue } => {
                let how = if requeue { Settlement::Requeue } else { Settlement::Reject };
                self.settle_tag(number, tag, false, how).await?;
            }
            Method::Recover { requeue } | Method::RecoverAsync { requeue } => {
                if !requeue {
                    return Err(Refusal::not_implemented("requeue=false").into());
                }
                let unacked = std::mem::take(&mut self.channel(number).unacked);
                self.release(number, unacked.values());
                self.settle(Settlement::Requeue, unacked.into_values()).await?;
                if matches!(method, Method::Recover { .. }) {
                    self.write_frame(number, &Method::RecoverOk {});
                }
            }
            Method::Qos { prefetch_bytes, prefetch_count, is_global } => {
                if prefetch_bytes != 0 {
                    return Err(Refusal::not_implemented(format_args!("prefetch_size!=0 ({prefetch_bytes})")).into());
                }
                let channel = self.channel(number);
                if is_global {
                    channel.shared_prefetch.set_limit(prefetch_count);
                } else {
                    channel.prefetch = u32::from(prefetch_count);
                    // As in RabbitMQ. A client that wants both limits sets the shared one last.
                    channel.shared_prefetch.set_limit(0);
                }
                self.write_frame(number, &Method::QosOk {});
            }
            // `no_local` has no effect, as in RabbitMQ.
            Method::Consume { queue, tag, no_ack, exclusive, no_wait, arguments, .. } => {
                let queue = self.named(number, queue)?;
                if arguments.find(b"x-stream-offset").is_some() {
                    let text = "invalid arg 'x-stream-offset' for consumer: only streams have offsets";
                    return Err(Refusal::precondition_failed(text).into());
                }
                let priority = priority_of(&arguments)?;
                if exclusive {
                    sessions::await_consumers(&self.vhost(), &queue).await;
                }
                let tag =
                    self.consume(number, &queue, &ConsumeOptions { tag, no_ack, is_exclusive: exclusive, priority })?;
                self.mark_consumed(number, &queue).await?;
                if !no_wait {
                    self.write_frame(number, &Method::ConsumeOk { tag: &tag });
                }
            }
            Method::Cancel { tag, no_wait } => {
                self.cancel(number, tag).await?;
                if !no_wait {
                    self.write_frame(number, &Method::CancelOk { tag });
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
                    self.write_frame(number, &Method::ConfirmSelectOk {});
                }
            }
            Method::TxSelect {} => {
                let channel = self.channel(number);
                if channel.confirms.is_some() {
                    return Err(Refusal::precondition_failed("cannot switch from confirm to tx mode").into());
                }
                channel.transaction.get_or_insert_with(Transaction::default);
                self.write_frame(number, &Method::TxSelectOk {});
            }
            Method::TxCommit {} => self.commit(number).await?,
            Method::TxRollback {} => {
                let channel = self.channel(number);
                let transaction = channel.transaction.as_mut().map(std::mem::take);
                let transaction =
                    transaction.ok_or_else(|| Refusal::precondition_failed("channel is not transactional"))?;
                // The messages are unacknowledged again.
                for (_, delivery, _) in transaction.settled {
                    channel.add_unacked(delivery);
                }
                self.write_frame(number, &Method::TxRollbackOk {});
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// tx.commit. Publishes and acknowledgements apply atomically. Requeues and rejections follow afterwards.
    async fn commit(&mut self, number: u16) -> Result<(), MethodError> {
        let transaction = self.channel(number).transaction.take();
        let transaction = transaction.ok_or_else(|| Refusal::precondition_failed("channel is not transactional"))?;
        if let Err(stop) = self.run_transaction(&transaction).await {
            // The channel closes, which requeues the messages that the transaction had settled.
            self.channel(number).transaction = Some(transaction);
            return Err(stop);
        }
        if self.earlier_reply().is_some() && self.channel(number).awaited_replies != 0 {
            self.channel(number).transaction = Some(transaction);
            return Err(Loss::DirectReply.into());
        }
        for (index, reply) in transaction.replies.iter().enumerate() {
            self.send_reply(number, reply, index as u64);
        }
        self.return_unroutable(number, &transaction);
        self.channel(number).transaction = Some(Transaction::default());
        self.release(number, transaction.settled.iter().map(|(_, delivery, _)| delivery));
        let (mut returned, mut rejected) = (Vec::new(), Vec::new());
        for (_, delivery, how) in transaction.settled {
            match how {
                Settlement::Ack => {}
                Settlement::Requeue => returned.push(delivery),
                Settlement::Reject => rejected.push(delivery),
            }
        }
        self.settle(Settlement::Requeue, returned.into_iter()).await?;
        self.settle(Settlement::Reject, rejected.into_iter()).await?;
        let (broker, vhost) = (Arc::clone(&self.broker), self.vhost());
        for (_, one) in transaction.targets.iter().filter(|(_, one)| one.needs_after_publish()) {
            one.after_publish(&broker, &vhost, false).await;
        }
        self.write_frame(number, &Method::TxCommitOk {});
        Ok(())
    }

    /// Runs the atomic part of a transaction.
    async fn run_transaction(&mut self, transaction: &Transaction) -> Result<(), MethodError> {
        if self.earlier_reply().is_some() {
            return Ok(());
        }
        // The user's permissions may have changed since it published.
        for (resource, name) in &transaction.destinations {
            self.access().check_commit(*resource, name)?;
        }
        if !transaction.replies.is_empty() {
            self.access().check_direct_reply()?;
        }
        let Transaction { messages, targets, settled, .. } = transaction;
        let vhost = self.vhost();
        let _kept = vhost.keep_queues().await;
        let targets: Vec<_> = targets.iter().filter(|(_, one)| one.exists(&vhost)).collect();
        let terms: Vec<String> = targets.iter().map(|(index, one)| format!("{index} {}", one.terms())).collect();
        let mut args: Vec<&[u8]> = vec![b"AMQP", b"COMMIT", messages];
        for ((_, one), terms) in targets.iter().zip(&terms) {
            args.extend([one.key(), b"ADD", terms.as_bytes()]);
        }
        for (_, delivery, _) in settled.iter().filter(|(_, one, how)| *how == Settlement::Ack && !one.id.is_empty()) {
            let (_, queue) = parse_id(&delivery.id).expect("a job gave it this id");
            args.extend([queue, b"DONE", &delivery.id]);
        }
        if args.len() == 3 {
            return Ok(());
        }
        let written = self.write_allowed(&args).await;
        if matches!(&written, Err(CallError::Reply(error)) if error.code() == ErrorCode::MaxLen) {
            count_refused(&vhost, targets.iter().map(|(_, one)| one));
        }
        written?;
        self.awaits_sync |= needs_sync(&self.broker, targets.iter().map(|(_, one)| one));
        Ok(())
    }
}
