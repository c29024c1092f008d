"""What `compare_amqp.py` does not compare: steps that RabbitMQ leaves undefined, and documented differences.

All functions look at the state of RabbitMQ's client, which equals that of Larder's until the first difference.
"""

import itertools
from collections.abc import Iterable
from typing import Any

from tests.differential.amqp_client import Channel, Client, Delivery
from tests.differential.amqp_sequences import DLX, ChannelId, Sequence, Step

Outcome = dict[str, Any]
ONLY_CONSUMER = {"messages": 0, "consumers": 1}


class Rules:
    """The rules for one run of a sequence."""

    def __init__(self, sequence: Sequence, rabbitmq: Client) -> None:
        self.sequence, self.client = sequence, rabbitmq
        self.arguments: dict[str, dict[str, Any]] = {}
        # The queues whose consumers are no longer in a plain rotation.
        self.unordered: set[str] = set()

    def has(self, queue: str, argument: str) -> bool:
        return argument in self.arguments.get(queue, {})

    def feeds(self, source: str, target: str) -> bool:
        """Whether dead letters of `source` can reach `target`."""
        prefix = self.client.prefix
        for _ in self.sequence.sources:
            target = self.sequence.sources[target.replace(prefix, "$")].replace("$", prefix)
            if not self.has(target, DLX):
                return False
            if target == source:
                return True
        return False

    def are_independent(self, queues: Iterable[str]) -> bool:
        """Whether simultaneous events in these queues have one outcome. Each queue is a process in RabbitMQ."""
        return not any(one == other or self.feeds(one, other) for one, other in itertools.permutations(queues, 2))

    def queues_of(self, where: ChannelId) -> set[str]:
        """Returns the queues that notice when a channel closes."""
        channel = self.client.channels.get(where, Channel())
        queues = {delivery.queue for delivery in (channel.unacked | channel.uncommitted).values()}
        return queues | self.consumed_by(where)

    def consumed_by(self, where: ChannelId) -> set[str]:
        return {consumer.queue for consumer in self.client.consumers.values() if consumer.channel == where}

    def occupied(self) -> set[str]:
        """Returns the queues that have ready or unacknowledged messages."""
        unacked = {one.queue for channel in self.client.channels.values() for one in channel.unacked.values()}
        return unacked | {queue for queue, counts in self.client.counts.items() if counts["messages"]}

    def may_close(self, where: ChannelId) -> bool:
        return self.are_independent(self.queues_of(where))

    def may_settle(self, deliveries: Iterable[Delivery]) -> bool:
        # RabbitMQ settles the deliveries of each consumer separately, and delivers in between.
        return self.are_independent(queue for queue, _ in {(one.queue, one.consumer) for one in deliveries})

    def may_reject(self, queues: list[str]) -> bool:
        """Whether dead-lettering one message from each of these queues has a defined outcome."""
        # RabbitMQ sorts the messages that are rejected together by priority.
        repeated = [queue for queue in queues if queues.count(queue) > 1]
        is_sorted = any(self.has(queue, DLX) and self.has(queue, "x-max-priority") for queue in repeated)
        return not is_sorted and not any(map(self.may_loop, queues))

    def may_loop(self, queue: str) -> bool:
        """Whether a message that a consumer rejects here can return through another queue, and then die here again.

        RabbitMQ 3.10 reverses the older entries of `x-death`, so it can miss that cycle.
        """
        has_limit = any(self.has(queue, name) for name in ("x-message-ttl", "x-max-length", "x-max-length-bytes"))
        others = (other for other in self.arguments if other != queue)
        return has_limit and any(self.feeds(queue, other) and self.feeds(other, queue) for other in others)

    def races(self, step: Step, delivery: Delivery) -> bool:
        """Whether the credit that a step frees races with the message that it requeues or dead-letters."""
        if step.method == "Basic.Ack" or delivery.consumer == "get":
            return False
        consumer, is_requeued = self.client.consumers.get(delivery.consumer), step.arguments["requeue"]
        if self.client.channels[step.channel].global_prefetch:
            # The credit of a channel returns through another process.
            return any(
                self.feeds(delivery.queue, queue) or (is_requeued and self.client.counts[queue] != ONLY_CONSUMER)
                for queue in self.consumed_by(step.channel)
            )
        return bool(consumer and consumer.has_prefetch and not is_requeued and self.feeds(*[delivery.queue] * 2))

    def is_defined(self, step: Step) -> bool:
        """Whether RabbitMQ defines the outcome of a step now."""
        client, where, arguments = self.client, step.channel, step.arguments
        channel = client.channels.get(where, Channel())
        settled = [channel.unacked[tag] for tag in client.tags_of(step)]
        # RabbitMQ delivers and dead-letters between the parts of a commit.
        is_alone = not (channel.uncommitted_count and self.sequence.features & {"dead letters", "priorities"})
        match step.method:
            case "Basic.Publish":
                # RabbitMQ's quorum queues change the order of requeued messages, so they get one at a time.
                return is_alone and not any(self.has(queue, "x-queue-type") for queue in self.occupied())
            case "Queue.Declare":
                # RabbitMQ looks up the queues of a transaction when it commits.
                is_open = any(other.uncommitted_count for other in client.channels.values())
                return not is_open or arguments["queue"] in client.declarers
            case "Basic.Get":
                # RabbitMQ counts a consumer of a quorum queue for each unacknowledged result.
                return arguments["no_ack"] or not self.has(arguments["queue"], "x-queue-type")
            case "Basic.Ack" | "Basic.Nack" | "Basic.Reject" | "Basic.Recover":
                is_orderly = self.may_settle(settled) and not any(self.races(step, one) for one in settled)
                if arguments.get("requeue") is False and not self.may_reject([one.queue for one in settled]):
                    return False
                return is_alone and is_orderly and not channel.uncommitted
            case "Basic.Consume":
                # Several queues race for the credit of a channel. A `no_ack` consumer stops whenever another one does.
                has_one_queue = self.consumed_by(where) <= {arguments["queue"]}
                return not channel.global_prefetch or (has_one_queue and not arguments["no_ack"])
            case "Basic.Qos" if arguments["global_qos"] and arguments["prefetch_count"]:
                # RabbitMQ charges earlier results of basic.get to the new limit, and never returns that credit.
                has_got = any(delivery.consumer == "get" for delivery in channel.unacked.values())
                has_no_ack = any(one.no_ack for one in client.consumers.values() if one.channel == where)
                return len(self.consumed_by(where)) < 2 and not (has_got or has_no_ack or channel.uncommitted)
            case "Basic.Cancel":
                # RabbitMQ gives the next single active consumer nothing until something else happens in the queue.
                queue = client.consumers[arguments["consumer_tag"]].queue
                has_successor = client.counts[queue]["consumers"] > 1 and self.has(queue, "x-single-active-consumer")
                return not (has_successor and client.counts[queue]["messages"])
            case "Channel.Close":
                return self.may_close(where)
            case "disconnect":
                channels = [other for other in client.channels if other[0] == where[0]]
                queues = [queue for other in channels for queue in self.queues_of(other)]
                exclusive = [queue for queue in client.declarers if self.has(queue, "exclusive")]
                return self.are_independent([*queues, *set(exclusive).difference(queues)])
        return True

    def observe(self, step: Step, before: Outcome, outcome: Outcome) -> None:
        """Records the effects of a step."""
        queue = step.arguments.get("queue", "")
        if step.method == "Queue.Declare" and queue in self.client.counts and queue not in before:
            self.arguments[queue] = step.arguments["arguments"] | step.arguments
        for queue, tags in self.rivals():
            consumers = [self.client.consumers[tag] for tag in tags]
            has_limit = any(one.has_prefetch or self.client.channels[one.channel].global_prefetch for one in consumers)
            has_others = sum(one.queue == queue for one in self.client.consumers.values()) > len(tags)
            if has_limit or has_others or step.arguments.get("requeue") or len(self.messages(outcome, tags)) > 1:
                self.unordered.add(queue)

    def rivals(self) -> list[tuple[str, list[str]]]:
        """Returns the groups of consumers that take turns, each with its queue."""
        groups: dict[tuple[str, int], list[str]] = {}
        for tag, consumer in self.client.consumers.items():
            if not self.has(consumer.queue, "x-single-active-consumer"):
                groups.setdefault((consumer.queue, consumer.priority), []).append(tag)
        return [(queue, tags) for (queue, _), tags in groups.items() if len(tags) > 1]

    @staticmethod
    def messages(outcome: Outcome, tags: list[str]) -> list[Any]:
        return [message for tag in tags for message in outcome.get(f"consumer {tag}", [])]

    def excuse(self, larder: Outcome, rabbitmq: Outcome) -> str | None:
        """Returns the documented difference that a step has caused, if any. The servers diverge from then on."""
        if larder != rabbitmq and self.differ_in_turns(larder, rabbitmq):
            return "consumers take turns in another order"
        return None

    def differ_in_turns(self, larder: Outcome, rabbitmq: Outcome) -> bool:
        """Whether the same messages went to other consumers of the same queue and priority."""
        larder, rabbitmq = dict(larder), dict(rabbitmq)
        for queue, tags in self.rivals():
            if queue in self.unordered:
                ours, theirs = self.messages(larder, tags), self.messages(rabbitmq, tags)
                if len(ours) != len(theirs) or any(ours.count(one) != theirs.count(one) for one in ours):
                    return False
                for outcome, tag in itertools.product((larder, rabbitmq), tags):
                    outcome.pop(f"consumer {tag}", None)
        return larder == rabbitmq
