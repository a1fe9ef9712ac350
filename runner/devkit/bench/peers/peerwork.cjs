// What the handlers of the Node.js peers do: the same as benchhandlers.py, for the workload in BENCH_WORK.
const fs = require("fs");
const { setTimeout } = require("timers/promises");

const WORK = JSON.parse(process.env.BENCH_WORK);
// With a name, node-postgres prepares it once per connection, as psycopg and asyncpg do by themselves.
const INSERT = { name: "bench_insert", text: "insert into bench_effect values ($1)" };
// A worker is suspended between its slices. Its pool would take that for idleness, and close its connections.
const KEEP_CONNECTIONS = { idleTimeoutMillis: 0 };
const record = Buffer.alloc(16);
let file;

// `insert(n)` writes the row of a job that writes one.
function handle({ n = 0, t = 0 }, insert) {
  file ??= fs.openSync(`${process.env.BENCH_LOG}/${process.pid}`, "a");
  record.writeDoubleLE(+t, 0);
  record.writeDoubleLE((performance.timeOrigin + performance.now()) / 1000, 8);
  fs.writeSync(file, record);
  if (WORK.handler === "flaky" && n % 10 === 0) throw new Error("provider is down");
  if (WORK.handler === "result") return { n };
  if (WORK.handler === "noop_async") return Promise.resolve();
  if (WORK.handler === "wait") return setTimeout(20);
  if (WORK.writes) return insert(n);
}

function* batches(jobs) {
  for (let first = 0; first < jobs; first += 1000) {
    yield Array.from({ length: Math.min(1000, jobs - first) }, (_, i) => ({
      payload: { n: first + i },
      lockKey: WORK.jobs_per_lock_key ? String(Math.floor((first + i) / WORK.jobs_per_lock_key)) : undefined,
      key: WORK.idempotency_keys ? String(first + i) : undefined,
    }));
  }
}

async function printSeconds(action) {
  const began = performance.now();
  await action();
  console.log((performance.now() - began) / 1000);
}

module.exports = { INSERT, KEEP_CONNECTIONS, WORK, batches, handle, printSeconds };
