// npm's `bullmq` adds jobs one by one, and then works them off with one worker.
//
// Usage: node backlog.js PORT DATABASE PREFIX COUNT
import { Queue, Worker } from 'bullmq';

const [port, db, prefix, count] = process.argv.slice(2);
const options = { connection: { host: '127.0.0.1', port: Number(port), db: Number(db), maxRetriesPerRequest: null }, prefix };
const queue = new Queue('work', options);
for (let number = 0; number < Number(count); number += 1) {
  await queue.add('square', { number });
}

let left = Number(count);
new Worker('work', async (job) => job.data.number ** 2, options).on('completed', () => {
  left -= 1;
  if (left === 0) process.exit(0);
});
