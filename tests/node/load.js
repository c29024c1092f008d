// Load for a Redis server through npm's `bullmq`: queues and as many workers at the same time, each with a connection of
// its own and so many jobs in flight. `larder-bench queues` starts it.
//
// Prints one line of JSON: how many jobs were done, in how many seconds, and after how many milliseconds half of them were
// added. Usage: node load.js PORT CONNECTIONS IN_FLIGHT BODY_BYTES SECONDS
import { Queue, Worker } from 'bullmq';

const [port, connections, inFlight, bodyBytes, seconds] = process.argv.slice(2).map(Number);
const connection = { host: '127.0.0.1', port, maxRetriesPerRequest: null };
const each = (make) => Array.from({ length: connections }, make);
const queues = each(() => new Queue('jobs', { connection: { ...connection } }));
await Promise.all(queues.map((queue) => queue.waitUntilReady()));

let added = 0;
let done = 0;
let isAll = false;
const { promise: finished, resolve: finish } = Promise.withResolvers();
const check = () => { if (isAll && added === done) finish(); };
const workers = each(() => new Worker('jobs', async () => 0, { connection: { ...connection }, concurrency: inFlight }));
for (const worker of workers) worker.on('completed', () => { done += 1; check(); });
await Promise.all(workers.map((worker) => worker.waitUntilReady()));

const body = 'x'.repeat(bodyBytes);
const latencies = [];
const start = performance.now();

/** Adds one job after the other until the time is over. */
async function produce(queue) {
  while (performance.now() - start < seconds * 1000) {
    const begun = performance.now();
    await queue.add('job', body, { removeOnComplete: true });
    latencies.push(performance.now() - begun);
    added += 1;
  }
}

await Promise.all(queues.flatMap((queue) => Array.from({ length: inFlight }, () => produce(queue))));
isAll = true;
check();
await finished;
const elapsed = (performance.now() - start) / 1000;
latencies.sort((one, other) => one - other);
console.log(JSON.stringify({ jobs: done, seconds: elapsed, p50_ms: latencies[latencies.length >> 1] }));
process.exit(0);
