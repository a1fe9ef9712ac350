// pg-boss 12: setup | bulk N | send N | single | worker. NODE_PATH leads to pg-boss and pg, BENCH_DSN to the database.
const { INSERT, KEEP_CONNECTIONS, WORK, batches, handle, printSeconds } = require("./peerwork.cjs");
const path = require("path");

// The fastest of the settings tried. Batches above 1,000 save no more CPU. A transaction runs one statement at a time,
// so one insert per job needs many workers.
const BATCH = WORK.bulk_size ?? { write: 250, write_connection: 1 }[WORK.handler] ?? 1000;
const WORKERS = ["write", "write_connection"].includes(WORK.handler) ? 16 : BATCH < 1000 ? 8 : 2;
const NOTIFY = WORK.name !== "enqueue"; // it speeds up the pickup, but makes commits wait for each other

async function open(worker) {
  const { PgBoss } = require("pg-boss");
  const boss = new PgBoss({
    connectionString: process.env.BENCH_DSN,
    max: WORKERS + 8,
    ...KEEP_CONNECTIONS,
    useListenNotify: worker,
    schedule: false,
    supervise: worker,
  });
  boss.on("error", (error) => console.error(error));
  await boss.start();
  return boss;
}

async function setup() {
  const boss = await open(false);
  await boss.createQueue("noop", { notify: NOTIFY, retryLimit: 0, policy: WORK.jobs_per_lock_key ? "singleton" : "standard" });
  await boss.stop();
}

async function produce(enqueue, jobs) {
  const boss = await open(false);
  await printSeconds(() => enqueue(boss, jobs));
  await boss.stop({ graceful: false });
}

async function send(boss, jobs) {
  for (let n = 0; n < jobs; n++) await boss.send("noop", { n });
}

async function bulk(boss, jobs) {
  for (const batch of batches(jobs)) {
    await boss.insert("noop", batch.map(({ payload, lockKey }) => ({ data: payload, singletonKey: lockKey })));
  }
}

// The statement of its own send(), with the notification in the same transaction.
async function single() {
  const plans = path.join(path.dirname(require.resolve("pg-boss")), "plans.js");
  const { insertJobs } = await import(`file://${plans}`);
  const text = insertJobs("pgboss", { table: "job_common", name: "noop", returnId: true, notify: NOTIFY });
  console.log(text.replace("$1::text::json", "json_build_array(json_build_object('data', {payload}))"));
}

async function work() {
  const boss = await open(true);
  const pool = new (require("pg").Pool)({ connectionString: process.env.BENCH_DSN, max: 24, ...KEEP_CONNECTIONS });
  const outcome = ({ id, data }) => {
    try {
      return { id, status: "completed", output: handle(data) };
    } catch (error) {
      return { id, status: "failed", output: error };
    }
  };
  const settings = {
    batchSize: BATCH,
    localConcurrency: WORKERS,
    perJobResults: ["result", "flaky"].includes(WORK.handler),
    transactional: WORK.writes && WORK.handler !== "write_separately",
    burstWhenBatchFull: true,
    pollingIntervalSeconds: 0.5,
    notifyPollingIntervalSeconds: 0.5,
  };
  await boss.work("noop", settings, async (jobs, transaction) => {
    if (settings.perJobResults) return jobs.map(outcome);
    if (WORK.bulk_size) {
      const numbers = jobs.map((job) => handle(job.data, (n) => n));
      await transaction.executeSql("insert into bench_effect select unnest($1::bigint[])", [numbers]);
    } else if (settings.transactional) {
      for (const job of jobs) await handle(job.data, (n) => transaction.executeSql(INSERT.text, [n]));
    } else {
      await Promise.all(jobs.map((job) => handle(job.data, (n) => pool.query({ ...INSERT, values: [n] }))));
    }
  });
  await new Promise((resolve) => process.on("SIGTERM", resolve));
  await boss.stop({ graceful: true, timeout: 5000 });
}

async function main(command, count) {
  if (command === "setup") await setup();
  else if (command === "bulk") await produce(bulk, +count);
  else if (command === "send") await produce(send, +count);
  else if (command === "single") await single();
  else await work();
}

main(...process.argv.slice(2)).then(
  () => process.exit(0),
  (error) => {
    console.error(error);
    process.exit(1);
  },
);
