// npm's `bullmq` while its database is detached. Adds and works on jobs until the standard input ends, and writes a line for each
// job that was acknowledged. Then each of them must be completed under its ID, with the result of its own data.
//
// Usage: node detach.js PORT DATABASE. Exit status 1 if a job is lost.
import assert from 'node:assert/strict';
import { setTimeout as sleep } from 'node:timers/promises';
import { Queue, Worker } from 'bullmq';

const PAUSE_MS = 30;
const DRAIN_MS_MAX = 90_000;

const [port, db] = process.argv.slice(2).map(Number);
const connection = { host: '127.0.0.1', port, db, maxRetriesPerRequest: null, retryStrategy: () => 50 };
const tolerate = (one) => one.on('error', () => {}); // Connections break here on purpose.
const queue = tolerate(new Queue('work', { connection }));
tolerate(new Worker('work', async (job) => job.data.number ** 2, {
  connection, concurrency: 4, lockDuration: 3000, stalledInterval: 1000, maxStalledCount: 1000, runRetryDelay: 100,
}));

let isOver = false;
process.stdin.on('end', () => { isOver = true; }).resume();
const expected = new Map();
for (let number = 0; !isOver; number += 1) {
  const options = [{}, { delay: 200 }, { priority: 2 }][number % 3];
  try {
    const job = await queue.add('square', { number }, { attempts: 10, ...options });
    assert.ok(!expected.has(job.id), `the ID ${job.id} was used twice`);
    expected.set(job.id, number ** 2);
    console.log(job.id);
  } catch (error) {
    if (!error.message.startsWith('CLUSTERDOWN')) throw error;
  }
  await sleep(PAUSE_MS);
}

let missing = [...expected];
for (const until = Date.now() + DRAIN_MS_MAX; missing.length && Date.now() < until; await sleep(100)) {
  const completed = new Map((await queue.getJobs(['completed'])).map((job) => [job.id, job.returnvalue]));
  missing = missing.filter(([id, result]) => completed.get(id) !== result);
}
assert.deepEqual(missing, [], 'acknowledged jobs that did not complete');
process.exit(0);
