//! Sends the pipeline of a whole database to the leader of shard 0 in one call, so that its commands keep their order.
//!
//! The leader runs a prefix of the call. The rest is sent again, to whichever node leads by then.

use super::{Pipeline, Traits};
use crate::executor::recovery::Substitute;
use crate::executor::route::Dispatcher;
use crate::executor::route::calls::Retries;
use crate::socket::End;
use base::Reader;
use engine::run::resolve_internal;
use engine::{Error, Flags, table};
use routing::call::{Answer, Call, Failure, Outcome};
use routing::site::publishes;
use wire::args::Ranges;

impl Dispatcher<'_> {
    /// Runs the items, and appends their replies. Once these exceed `bytes_max`, the remaining items are dropped.
    pub(super) async fn send_to_main(&mut self, pipeline: &mut Pipeline, bytes_max: usize) -> Result<(), End> {
        let mut call = pipeline.spare_call.take().unwrap_or_default();
        call.commands = std::mem::take(&mut pipeline.commands);
        let Traits { writes, publishes, is_slow, has_transactions } = pipeline.traits;
        let first_message = publishes.then(|| self.executor.server.shards().number_messages(pipeline.items.len()));
        let client = std::sync::Arc::clone(&self.executor.client);
        // The health checks see the time without progress as one wait.
        let mut retries = None;
        let mut done = 0;
        while done < pipeline.items.len() && self.executor.out.len() <= bytes_max {
            self.update_listing().await;
            self.describe_session(&mut call, Flags::NONE);
            // All calls of a pipeline are of one kind, so a message is repeated either by its number or by its receipt.
            call.leaves_receipts = writes;
            call.is_repeatable = !writes;
            call.first_message = first_message.map_or(0, |first| first + done as u64);
            call.is_quick = !is_slow;
            call.joins_transactions = has_transactions;
            call.takes_parts = call.is_listed && self.executor.session.is_replied_to();
            let first = done;
            assert_eq!(
                call.commands.len(),
                pipeline.items.last().map_or(0, |last| last.bytes.end) - pipeline.items[first].bytes.start,
                "a command that has its reply is not sent again"
            );
            let called = self.call_one(&call).await?;
            if let Ok((_, answer)) = &called {
                done += self.append_answer(pipeline, first, answer);
            }
            match called.map(|(node, answer)| (node, answer.outcome)) {
                Ok((_, Outcome::Ran | Outcome::Refused)) | Err(Failure::NotSent) => {}
                Ok((node, Outcome::Continues)) => Box::pin(self.receive_parts(node)).await?,
                Ok((_, Outcome::Closes | Outcome::Canceled)) => return self.flush().await.and(Err(End::Closed)),
                _ if !writes => {}
                _ => return self.flush().await.and(Err(End::Io)),
            }
            self.executor.check_output_limit()?;
            if done == pipeline.items.len() {
                break;
            }
            call.commands.drain(..pipeline.items[done].bytes.start - pipeline.items[first].bytes.start);
            self.flush().await?;
            if first < done {
                retries = None;
                self.since_ns = None;
            } else if self.executor.server.shards().kinds() != pipeline.kinds {
                Box::pin(self.route_anew(pipeline, done, &call)).await?;
                break;
            } else if let Err(error) = Box::pin(
                retries.get_or_insert_with(|| (Retries::new(self.executor), client.hold())).0.wait(self.executor, 0),
            )
            .await?
            {
                self.refuse_items(pipeline, done, &error);
                break;
            }
        }
        pipeline.commands = std::mem::take(&mut call.commands);
        pipeline.spare_call = Some(call);
        Ok(())
    }

    /// Appends the replies to the items from `first` on, and returns their number.
    fn append_answer(&mut self, pipeline: &Pipeline, first: usize, answer: &Answer) -> usize {
        let ends = &answer.ends[..answer.ends.len().min(pipeline.items.len() - first)];
        self.executor.client.end_commands(ends.len(), env::monotonic_ns());
        let mut start = 0;
        if !pipeline.held.is_empty() {
            for (index, end) in (first..).zip(ends) {
                self.executor.out.extend_from_slice(pipeline.held_before(index));
                self.executor.out.extend_from_slice(&answer.replies[std::mem::replace(&mut start, *end)..*end]);
            }
        } else if self.executor.session.is_replied_to() {
            self.executor.out.extend_from_slice(&answer.replies[..ends.last().copied().unwrap_or(0)]);
        }
        ends.len()
    }

    /// Runs the items from `first` on as new commands, because a database has left shard 0 meanwhile.
    async fn route_anew(&mut self, pipeline: &Pipeline, first: usize, call: &Call) -> Result<(), End> {
        let start = self.executor.out.len();
        let mut substitute = Substitute::of(self.executor, self.transport);
        let mut reader = Reader::new(&call.commands);
        let mut ranges = Ranges::new();
        for (index, item) in pipeline.items.iter().enumerate().skip(first) {
            substitute.append(pipeline.held_before(index)).await?;
            for _ in 0..item.command_count {
                let command = Call::read_command(&mut reader, &mut ranges).expect("it was written here");
                let args = ranges.args(command);
                let resolved = resolve_internal(table(), &args).expect("it was resolved before");
                if call.is_repeatable && publishes(resolved.spec) {
                    substitute.publish_again(&resolved, &args, call.first_message + (index - first) as u64).await?;
                } else {
                    substitute.run(resolved, args).await?;
                }
            }
        }
        substitute.finish(self.executor).await?;
        if !self.executor.session.is_replied_to() {
            self.executor.out.truncate(start);
        }
        Ok(())
    }

    fn refuse_items(&mut self, pipeline: &Pipeline, first: usize, error: &Error) {
        for (index, item) in pipeline.items.iter().enumerate().skip(first) {
            let reply = self.refusal_of(item, error);
            if self.executor.session.is_replied_to() {
                self.executor.out.extend_from_slice(pipeline.held_before(index));
                self.executor.out.extend(reply);
            }
        }
    }
}
