// Writes through ioredis while the leader of a cluster is killed: to one node, or through ioredis' Cluster. Writes `kill` whenever
// the leader shall be killed and started again. At the end, every write that was acknowledged must be there.
//
// What this deliberately is not: a claim of "exactly once". ioredis sends a command again if its reply is lost.
// Usage: node writes.js HOST:PORT for one node, or HOST:PORT,HOST:PORT,… for Cluster. Exit status 1 if a write is lost.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Cluster, Redis } from 'ioredis';

const KILL_AFTER = [300, 900, 1500]; // Writes acknowledged.
const WRITES = 2100;
const WRITERS = 4;

const nodes = (process.argv[2] ?? '').split(',').map((one) => ({ host: one.split(':')[0], port: Number(one.split(':')[1]) }));
assert.ok(nodes.every((node) => node.port), 'usage: node writes.js HOST:PORT[,HOST:PORT,…]');
const client = nodes.length === 1 ? new Redis(nodes[0]) : new Cluster(nodes);
client.on('error', () => {}); // Connections break here on purpose.

const key = `writes-${nodes.length}`;
const acknowledged = [];
let next = 0;
let refused = 0;

async function write() {
  while (acknowledged.length < WRITES) {
    const number = next++;
    try {
      await client.rpush(key, number);
      acknowledged.push(number);
    } catch (error) {
      if (error.message.startsWith('NOPERM')) throw error; // A retry would not help.
      refused += 1;
      await sleep(20);
    }
    if (KILL_AFTER.length && KILL_AFTER[0] <= acknowledged.length) {
      KILL_AFTER.shift();
      console.log('kill');
    }
    await sleep(1);
  }
}

await Promise.all(Array.from({ length: WRITERS }, write));
const found = await client.lrange(key, 0, -1);
const different = new Set(found);
assert.deepEqual(acknowledged.filter((number) => !different.has(String(number))), []);
console.log(`${acknowledged.length} writes, ${found.length - different.size} of them repeated, ${refused} refused`);
client.disconnect();
// A cluster client can keep a timer after `disconnect`.
process.exit(0);
