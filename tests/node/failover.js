// The ioredis and BullMQ clients of tests/crash/failover_rounds.py, with default settings.
//
// Usage: node failover.js SOCKET. Each connection to that Unix socket controls one client. Its first line is JSON with `work`,
// `host`, `port` and `key`. Each further line runs one step, and is answered with `ok` or with an error.
import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { subscribe } from 'node:diagnostics_channel';
import { on } from 'node:events';
import { createServer } from 'node:net';
import { createInterface } from 'node:readline';
import { Queue, Worker } from 'bullmq';
import { Redis } from 'ioredis';

function ioredis({ host, port, key }, fail) {
  const redis = new Redis({ host, port }).on('error', fail);
  return {
    async step(count) {
      assert.deepEqual(await Promise.all([redis.incr(key), redis.incr(key)]), [2 * count + 1, 2 * count + 2]);
    },
    close: () => redis.disconnect(),
  };
}

function bullmq({ host, port, key }, fail) {
  // A spread database needs a hash tag as the prefix.
  const options = { connection: { host, port }, prefix: `{${key}}` };
  const queue = new Queue('work', options).on('error', fail);
  const worker = new Worker('work', async (job) => job.data.count, options).on('error', fail);
  const completions = on(worker, 'completed');
  return {
    async step(count) {
      const { id } = await queue.add('count', { count }, { removeOnComplete: true });
      assert.equal(id, String(count + 1));
      const [job, result] = (await completions.next()).value;
      assert.deepEqual([job.id, job.attemptsStarted, result], [id, 1, count]);
    },
    close: () => Promise.allSettled([worker.close(true), queue.close()]),
  };
}

// Both libraries reconnect silently, so each client watches the sockets that are opened for it.
const watchers = new AsyncLocalStorage();
subscribe('net.client.socket', ({ socket }) => watchers.getStore()?.(socket));

async function serve(link) {
  const fail = (error) => link.writable && link.end(`${String(error).replace(/\s+/g, ' ')}\n`);
  let isWatching = false;
  const watch = (socket) => {
    isWatching = true;
    socket.once('close', () => fail('a connection was closed'));
  };
  let client;
  let count = 0;
  link.on('error', () => {}).on('close', () => client?.close());
  await watchers.run(watch, async () => {
    for await (const line of createInterface({ input: link })) {
      if (client) {
        await client.step(count++);
        assert.ok(isWatching, 'no socket is watched');
        link.write('ok\n');
      } else {
        const request = JSON.parse(line);
        client = { ioredis, bullmq }[request.work](request, fail);
      }
    }
  }).catch(fail);
}

// Closing a client rejects its open commands, which must not end the other clients.
process.on('unhandledRejection', (error) => console.error(String(error)));
createServer(serve).listen(process.argv[2], () => console.log('ready'));
process.stdin.on('end', () => process.exit(0)).resume();
