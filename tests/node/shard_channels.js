// Checks that ioredis' sharded subscribers get each message once. Usage: node shard_channels.js PORT.
//
// It prints "kill" when the test is to change the masters. The test then pushes to the list `changed`.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Cluster, Redis } from 'ioredis';

const port = Number(process.argv[2]);
assert.ok(port, 'usage: node shard_channels.js PORT');

const options = { shardedSubscribers: true, scaleReads: 'slave', slotsRefreshInterval: 500, slotsRefreshTimeout: 10_000 };
const client = new Cluster([{ host: '127.0.0.1', port }], options);
const plain = new Redis(port, '127.0.0.1');
const channels = Array.from({ length: 16 }, (_, index) => `channel:${index}`);
const received = [];
client.on('error', () => {});
client.on('smessage', (channel, text) => received.push({ channel, text }));
const receiversOf = (text) => received.filter((message) => message.text === text).map(({ channel }) => channel);
const publish = (text) => Promise.all(channels.map((channel) => plain.spublish(channel, text)));

async function until(condition, what) {
  for (const deadline = Date.now() + 20_000; !(await condition()); await sleep(50)) assert.ok(Date.now() < deadline, what);
}

async function check(text) {
  const isKnown = ([first, , [host, master]]) => client.slots[first][0] === `${host}:${master}`;
  await until(async () => (await plain.cluster('SLOTS')).every(isKnown), 'the client knows the masters');
  await until(async () => (await publish('probe')).every((count) => count === 1), 'each channel has one subscriber');
  await until(async () => {
    await publish(`before ${text}`);
    return new Set(receiversOf(`before ${text}`)).size === channels.length;
  }, 'the client has subscribed again');
  await publish(text);
  await publish(`after ${text}`);
  await until(() => new Set(receiversOf(`after ${text}`)).size === channels.length, 'the messages arrive');
  assert.deepEqual(receiversOf(text).sort(), [...channels].sort());
}

try {
  await plain.select(0);
  for (const channel of channels) {
    assert.equal(await client.get(channel), null);
    await client.ssubscribe(channel);
  }
  await check('first');
  for (const text of ['stopped', 'started']) {
    console.log('kill');
    await plain.blpop('changed', 0);
    await check(text);
  }
} finally {
  client.disconnect();
  plain.disconnect();
}
// A cluster client can keep a timer after `disconnect`.
process.exit(0);
