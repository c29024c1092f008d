// The ioredis and BullMQ applications of tests/applications/day, with default settings.
//
// Usage: node day.js LIBRARY CONNECTION_JSON CA_FILE. Each line of the input is the JSON argument of one step, or null for no step.
// It is answered with the errors that have occurred, and the jobs that have run, since the last answer.
import { readFileSync } from 'node:fs';
import { createInterface } from 'node:readline';
import { Queue, Worker } from 'bullmq';
import { Redis } from 'ioredis';

const [library, options, caFile] = process.argv.slice(2);
const connection = { ...JSON.parse(options), tls: { ca: readFileSync(caFile) } };
const errors = [];
const jobs = [];

const noteError = (error) => errors.push(String(error));

// Both libraries also emit an event for a broken socket. They reconnect then, and no command fails.
function noteEvent(error) {
  if (!['ECONNRESET', 'EPIPE'].includes(error.code)) noteError(error);
}

function ioredis() {
  const redis = new Redis(connection).on('error', noteEvent);
  return {
    async step(keys) {
      const commands = keys.map((key) => ['incr', key]);
      for (const kind of ['pipeline', 'multi']) {
        const failure = (await redis[kind](commands).exec()).find(([error]) => error);
        if (failure) noteError(failure[0]);
      }
    },
    close: () => redis.quit(),
  };
}

function bullmq() {
  // The manual recommends a hash tag as the prefix in a spread database.
  const settings = { connection, prefix: '{bull}' };
  const queue = new Queue('day', settings).on('error', noteEvent);
  const worker = new Worker('day', async (job) => void jobs.push(job.name), settings)
    .on('error', noteEvent)
    .on('failed', (_, error) => noteError(error))
    .on('stalled', (id) => noteError(`job ${id} has stalled`));
  return {
    step: (name) => queue.add(name, {}),
    close: () => Promise.all([worker.close(), queue.close()]),
  };
}

const application = { ioredis, bullmq }[library]();
for await (const line of createInterface({ input: process.stdin })) {
  const argument = JSON.parse(line);
  if (argument !== null) await application.step(argument).catch(noteError);
  console.log(JSON.stringify({ errors: errors.splice(0), jobs: jobs.splice(0) }));
}
await application.close();
