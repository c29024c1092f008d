// Runs a temporary Larder, which stands in for Redis, RabbitMQ and S3. `index.d.ts` describes the interface.

"use strict";

const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { existsSync } = require("node:fs");
const { request } = require("node:http");
const { join } = require("node:path");
const { createInterface } = require("node:readline");
const { text } = require("node:stream/consumers");

const NO_CONTENT = 204;
const program = findProgram();

/** The package that is installed from a file contains the binary. That of a registry depends on a package that does. */
function findProgram() {
  const bundled = join(__dirname, "bin", "larder");
  if (existsSync(bundled)) return bundled;
  const name = `larder-server-linux-${process.arch}`;
  try {
    return require.resolve(`${name}/bin/larder`);
  } catch (cause) {
    throw new Error(`the package ${name} is missing; install larder-server with its optional dependencies`, { cause });
  }
}

/** Renames `redis_url` to `redisUrl`, and so on. */
function camelCased(fields) {
  const rename = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [rename(name), value]));
}

async function reset(host, port) {
  if (!port) throw new Error("a reset needs the HTTP port");
  const [response] = await once(request({ host, port, method: "POST", path: "/dev/reset", agent: false }).end(), "response");
  const body = await text(response);
  if (response.statusCode !== NO_CONTENT) throw new Error(`the reset has failed: ${body}`);
}

async function start({ flags = [] } = {}) {
  const args = ["dev", "--free-ports", "--json", "--exit-with", String(process.pid), ...flags];
  // In a session of its own, it can still clean up after a signal to the whole process group.
  const child = spawn(program, args, { stdio: ["ignore", "pipe", "inherit"], detached: true });
  const exited = once(child, "exit");
  const failed = exited.then(([status, signal]) => {
    throw new Error(`larder dev has exited with ${signal ?? `status ${status}`}; its stderr has the reason`);
  });
  const [line] = await Promise.race([once(createInterface(child.stdout), "line"), failed]);
  // A server that nobody stops must not keep this process alive.
  child.stdout.destroy();
  child.unref();

  const server = camelCased(JSON.parse(line));
  async function stop() {
    child.ref();
    child.kill();
    await exited;
  }
  return {
    ...server,
    nodes: server.nodes.map(camelCased),
    s3Options: {
      endpoint: server.s3Url,
      region: server.region,
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
    },
    reset: () => reset(server.host, server.httpPort),
    stop,
  };
}

exports.program = program;
exports.start = start;
