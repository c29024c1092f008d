// Uses a cluster through ioredis' Cluster, started from any of its nodes, as an application would.
//
// What this deliberately is not: a conformance test. Usage: node cluster.js PORT. Exit status 1 on the first difference.
import assert from 'node:assert/strict';
import { Cluster } from 'ioredis';

const port = Number(process.argv[2]);
assert.ok(port, 'usage: node cluster.js PORT');

const client = new Cluster([{ host: '127.0.0.1', port }], { scaleReads: 'slave' });
try {
  const numbers = Array.from({ length: 200 }, (_, index) => index);
  await Promise.all(numbers.map((number) => client.set(`ioredis:${number}`, String(number))));
  assert.equal(client.nodes('master').length, 1);
  assert.equal(client.nodes('slave').length, 2);
  assert.equal(await client.incr('ioredis:41'), 42);
  const replies = await client.multi().set('{ioredis}a', '1').incr('{ioredis}a').exec();
  assert.deepEqual(replies, [[null, 'OK'], [null, 2]]);
} finally {
  client.disconnect();
}
// A cluster client can keep a timer after `disconnect`.
process.exit(0);
