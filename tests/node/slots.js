// Uses a spread database through ioredis' Cluster. Usage: node slots.js PORT.
//
// It prints "kill" when the test is to change the leaders, and goes on until it has seen a new one.
import assert from 'node:assert/strict';
import { Cluster } from 'ioredis';

const port = Number(process.argv[2]);
assert.ok(port, 'usage: node slots.js PORT');

// ioredis follows MOVED in a pipeline only if all its errors name the same slot, so auto-pipelining needs a periodic refresh.
const options = { enableAutoPipelining: true, slotsRefreshInterval: 500, slotsRefreshTimeout: 10_000 };
const client = new Cluster([{ host: '127.0.0.1', port }], options);
client.on('error', () => {});
const names = Array.from({ length: 200 }, (_, index) => `ioredis:${index}`);
const leaders = () => client.slots.map(([master]) => master).join();

async function writeAndRead(value) {
  const writes = names.map((name) => client.set(name, value));
  // If one fails, the others must end too, or a retry overwrites the next value.
  await Promise.allSettled(writes);
  await Promise.all(writes);
  assert.deepEqual(await Promise.all(names.map((name) => client.get(name))), names.map(() => value));
}

try {
  await writeAndRead('first');
  assert.ok(client.nodes('master').length > 1);
  const found = await Promise.all(client.nodes('master').map((master) => master.keys('ioredis:*')));
  assert.deepEqual(found.flat().sort(), [...names].sort());
  assert.deepEqual(await client.pipeline().set('{io}a', '1').incr('{io}a').exec(), [[null, 'OK'], [null, 2]]);
  assert.deepEqual(await client.multi().set('{io}b', '1').incr('{io}b').exec(), [[null, 'OK'], [null, 2]]);
  assert.equal(await client.eval("return redis.call('GET', KEYS[1])", 1, '{io}a'), '2');
  const [before, deadline] = [leaders(), Date.now() + 120_000];
  console.log('kill');
  for (let done = false, lastError; !done;) {
    const hasChanged = leaders() !== before;
    try {
      await writeAndRead(`at ${Date.now()}`);
      done = hasChanged;
    } catch (error) {
      if (error instanceof assert.AssertionError) throw error;
      lastError = error;
    }
    assert.ok(Date.now() < deadline, `the client does not find the new leaders: ${lastError}; it knows ${[...new Set(leaders().split(','))]}`);
  }
} finally {
  client.disconnect();
}
// ioredis can stay active after `disconnect` if a node has failed.
process.exit(0);
