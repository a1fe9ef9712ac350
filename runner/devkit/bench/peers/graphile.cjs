// graphile-worker: setup | bulk N | send N | worker. NODE_PATH leads to graphile-worker and pg, BENCH_DSN to the database.
const { INSERT, KEEP_CONNECTIONS, WORK, batches, handle, printSeconds } = require("./peerwork.cjs");
const { Logger, makeWorkerUtils, run, runMigrations } = require("graphile-worker");

const connectionString = process.env.BENCH_DSN;
const logger = new Logger(() => () => {});
const CONCURRENT_JOBS = WORK.handler === "wait" ? WORK.concurrency : 24;
// Jobs that share a named queue are fetched and completed one at a time, so that each frees the queue at once.
const SERIAL = WORK.jobs_per_lock_key > 1;
const LOCAL_QUEUE = SERIAL ? -1 : 500;

async function produce(enqueue, jobs) {
  const utils = await makeWorkerUtils({ connectionString, logger });
  await utils.withPgClient(() => {}); // connect before the clock starts
  await printSeconds(() => enqueue(utils, jobs));
  await utils.release();
}

async function send(utils, jobs) {
  for (let n = 0; n < jobs; n++) await utils.addJob("noop", { n });
}

async function bulk(utils, jobs) {
  for (const batch of batches(jobs)) {
    await utils.addJobs(
      batch.map(({ payload, lockKey, key }) => ({ identifier: "noop", payload, queueName: lockKey, jobKey: key, maxAttempts: 1 })),
    );
  }
}

// An error ends the run, so nothing needs a rollback.
async function insertInTransaction(client, n) {
  await client.query("begin");
  await insertAlone(client, n);
  await client.query("commit");
}

function insertAlone(client, n) {
  return client.query({ ...INSERT, values: [n] });
}

async function work() {
  const pgPool = new (require("pg").Pool)({ connectionString, max: CONCURRENT_JOBS + 1, ...KEEP_CONNECTIONS });
  const worker = {
    logger,
    concurrentJobs: CONCURRENT_JOBS,
    pollInterval: SERIAL ? 20 : 2000,
    localQueue: { size: LOCAL_QUEUE, refetchDelay: { durationMs: 10 } },
    completeJobBatchDelay: SERIAL ? -1 : 0,
    failJobBatchDelay: 0,
  };
  const insert = WORK.handler === "write_connection" ? insertInTransaction : insertAlone;
  const noop = (payload, helpers) => handle(payload, (n) => helpers.withPgClient((client) => insert(client, n)));
  const runner = await run({ pgPool, preset: { worker }, taskList: { noop } });
  await runner.promise;
}

async function main(command, count) {
  if (command === "setup") await runMigrations({ connectionString, logger });
  else if (command === "bulk") await produce(bulk, +count);
  else if (command === "send") await produce(send, +count);
  else await work();
}

main(...process.argv.slice(2)).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
