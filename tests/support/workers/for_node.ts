// The handlers of the scenarios, for the guide's TypeScript worker.
import { once } from "node:events";
import fs from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import type { Pool } from "pg";
import type { Handler, Job } from "./attempt.ts";

type Action = [verb: string, ...rest: any[]];
type Run = ((query: string) => Promise<unknown>) & { nest?: (work: Work) => Promise<unknown> };
type Work = (run: Run) => Promise<unknown>;

const FOLDER = process.env.WORKER_FOLDER;
const BUSY = `${FOLDER}/busy`;
const insert = (job: Job, text: string) => `insert into public.effect values (${job.id}, '${text}')`;
const write = async (job: Job, db: Pool, text: string) => void (await db.query(insert(job, text)));
const stop = (signal: AbortSignal) => signal.aborted || once(signal, "abort");
setInterval(() => {}, 1000); // like an application's own pool, it must not keep the worker from exiting

export const echo: Handler = (job) => job.payload;

export const flaky: Handler = async (job, { db }) => {
  await write(job, db, `attempt ${job.attempts}`);
  if (job.attempts < 3) throw new Error("not yet");
};

export const late: Handler = async (job, { db, signal }) => {
  await write(job, db, "late");
  await stop(signal);
};

export const stubborn: Handler = async (job, { db, signal }) => {
  if (!job.payload.linger) return { overlaps: fs.existsSync(BUSY) };
  fs.writeFileSync(BUSY, "");
  await write(job, db, "cancelled");
  await stop(signal);
  await sleep(1000 * job.payload.linger); // the next job of the key must not start meanwhile
  fs.unlinkSync(BUSY);
};

export const workflow: Handler = async (job, { db, step, wait }) => {
  await step("before", () => write(job, db, "before"));
  const [child] = await wait("child", [{ job_kind: "echo", payload: { n: 7 } }]);
  await wait("pause", [{ sleep: "0.1 seconds" }]);
  await write(job, db, "after");
  return child?.result;
};

export const gated: Handler = async (job, { db }) => {
  await write(job, db, `attempt ${job.attempts}`);
  fs.writeFileSync(`${FOLDER}/before ${job.payload.gate}`, "");
  while (!fs.existsSync(`${FOLDER}/${job.payload.gate}`)) await sleep(50);
};

// For libraries whose users write their own savepoints.
const withSavepoints = (run: Run): Run =>
  Object.assign(run, {
    async nest(work: Work) {
      await run("savepoint inner_one");
      await work(run).catch((error) => run("rollback to savepoint inner_one").then(() => Promise.reject(error)));
    },
  });

// Each runs `work` in a transaction, as that library's users would.
const LIBRARIES: Record<string, (db: Pool, work: Work, level?: "serializable" | "read committed") => Promise<unknown>> = {
  async drizzle(db, work, isolationLevel) {
    const { drizzle } = await import("drizzle-orm/node-postgres");
    const options = isolationLevel && { isolationLevel };
    const through = (tx: any): Run =>
      Object.assign((query: string) => tx.execute(query), {
        nest: (work: Work) => tx.transaction((inner: unknown) => work(through(inner))),
      });
    return drizzle({ client: db }).transaction((tx) => work(through(tx)), options);
  },
  async kysely(db, work, level) {
    const { Kysely, PostgresDialect, sql } = await import("kysely");
    const builder = new Kysely({ dialect: new PostgresDialect({ pool: db }) }).transaction();
    return (level ? builder.setIsolationLevel(level) : builder).execute((tx) => work(withSavepoints((query) => sql.raw(query).execute(tx))));
  },
  async pg(db, work, level) {
    const client = await db.connect();
    try {
      await client.query(level ? `BEGIN ISOLATION LEVEL ${level};` : "BEGIN");
      await work(withSavepoints((query) => client.query(query)));
      await client.query("COMMIT");
    } catch (error) {
      await client.query("ROLLBACK");
      throw error;
    } finally {
      client.release();
    }
  },
};

// Follows the actions in the payload; scripts.py describes them.
export const script: Handler = (job, { db, signal, step, wait, progress }) => {
  const log = `${FOLDER}/${job.id}.log`;
  const note = (text: string) => fs.appendFileSync(log, `${text}\n`);
  const direct: Run = (query) => db.query(query);
  const verbs = (run: Run): Record<string, (...rest: any[]) => unknown> => ({
    write: async (text) => void (await run(insert(job, text))),
    sql: async (query) => void (await run(query)),
    transaction: (actions, level) => LIBRARIES[job.payload.library]!(db, (run) => follow(actions, run), level ?? undefined),
    nested: (actions) => run.nest!((run) => follow(actions, run)),
    direct: (actions) => follow(actions, direct),
    step: (name, actions) => step(name, () => follow(actions, run)),
    wait: async (name, item, timeout) => (await wait(name, [item], timeout))[0]?.result,
    try: (actions, otherwise) => follow(actions, run).catch(() => follow(otherwise, run)),
    together: async (...branches) => void (await Promise.all(branches.map((each) => follow(each, run)))),
    progress: (done) => progress(done, 3),
    note,
    return: (text) => text.replace("NUL", "\0"),
    raise: (text) => Promise.reject(new Error(text.replace("NUL", "\0"))),
    "raise from": (text) => Promise.reject(new Error("x".repeat(9000), { cause: new AggregateError([new Error(text)]) })),
    "raise once": (text) => {
      note(text);
      if (fs.readFileSync(log, "utf8").split(`${text}\n`).length === 2) throw new Error(text);
    },
    pause: async (text) => {
      note(text);
      while (!fs.existsSync(`${FOLDER}/${job.id}.go`) && !signal.aborted) await sleep(50);
    },
    hang: (text) => new Promise(() => note(text)),
  });
  const follow = async (actions: Action[], run: Run): Promise<unknown> => {
    let value;
    for (const [verb, ...rest] of actions) value = await verbs(run)[verb]!(...rest);
    return value;
  };
  return follow(job.payload.actions, direct);
};

export const late_script = script;
