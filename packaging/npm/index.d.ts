/** The addresses of a node. Those of a port that a flag has turned off are missing. */
export interface Node {
  pid: number;
  redisUrl: string;
  redisPort: number;
  httpUrl: string;
  httpPort: number;
  amqpUrl: string;
  amqpPort: number;
  managementUrl: string;
  managementPort: number;
  s3Url: string;
  s3Port: number;
}

/** A running `larder dev`, with the addresses of its first node. */
export interface Server extends Node {
  host: string;
  dataDir: string;
  accessKey: string;
  secretKey: string;
  region: string;
  /** Variables such as REDIS_URL and AWS_ENDPOINT_URL_S3. */
  env: Record<string, string>;
  /** Variables such as AWS_PROFILE, which would override those of `env`. Remove them where you set those. */
  unsetEnv: string[];
  nodes: Node[];
  /** The argument for `new S3Client()` of the AWS SDK. */
  s3Options: {
    endpoint: string;
    region: string;
    forcePathStyle: boolean;
    credentials: { accessKeyId: string; secretAccessKey: string };
  };
  /** Deletes all keys, queues, AMQP declarations and blobs. Connections stay open. */
  reset(): Promise<void>;
  /** Stops the server, and waits until it has deleted its data. */
  stop(): Promise<void>;
}

/** The path of the binary. */
export const program: string;

/**
 * Starts `larder dev` on free ports with these further flags, and resolves when it serves. The server stops when this
 * process ends, even by `kill -9`. It writes warnings and errors to this process's stderr.
 */
export function start(options?: { flags?: string[] }): Promise<Server>;
