// A complete worker: it claims jobs, sends heartbeats and listens for notifications. attempt.ts runs each job.
import { randomUUID } from "node:crypto";
import { hostname } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";
import { Attempt, type Handler, SAVE_STEPS, parse } from "./attempt.ts";
import { Session } from "./job-database.ts";
import * as handlers from "./handlers.ts";

// `next` resolves at the next call of `ring`.
class Bell {
  #pending = Promise.withResolvers<void>();
  next = () => this.#pending.promise;
  ring(): void {
    this.#pending.resolve();
    this.#pending = Promise.withResolvers();
  }
}

const SLOTS = 4;
const GRACE_SECONDS = 25; // keep it 5 seconds below the time after which your platform kills the process
const HANDLERS: Record<string, Handler> = handlers;
const KINDS = Object.keys(HANDLERS);
const WORKER_ID = `${hostname()}/${process.pid}/${randomUUID()}`;
const running = new Set<Attempt>();
const [claimNow, beatNow, tick, signalled] = [new Bell(), new Bell(), new Bell(), new Bell()];
let [stopping, stopped, listening] = [false, false, false];

// Claims a job and runs it. Returns false if none is due.
async function runNext(session: Session): Promise<boolean> {
  const client = await session.begin();
  const claim = "select *, payload::text as payload from mdm.claim_job($1, $2)";
  const [job] = (await client.query(claim, [WORKER_ID, KINDS])).rows;
  if (!job) return client.query("commit").then(() => false);
  const attempt = new Attempt({ ...job, payload: parse(job.payload) }, session);
  await client.query("commit").catch(async (error) => {
    await attempt.report("release_job"); // the claim may have committed even so
    throw error;
  });
  if (stopping) return attempt.report("release_job").then(() => false);
  running.add(attempt);
  await attempt.run(HANDLERS[job.job_kind]!).finally(() => running.delete(attempt));
  return true;
}

async function work(session: Session): Promise<void> {
  for (let wasBusy = false; !stopping; ) {
    const woken = claimNow.next();
    const isBusy = await runNext(session);
    if (wasBusy && !isBusy) beatNow.ring(); // the last job may have ended a wait
    if (!isBusy) await woken;
    wasBusy = isBusy;
  }
}

async function heartbeat(session: Session, kinds = KINDS): Promise<void> {
  const client = await session.connect();
  const attempts = [...running];
  const options = { notify: listening, free: SLOTS - attempts.length };
  const values = [WORKER_ID, kinds, ...leases(attempts), options];
  const { stop, due } = (await client.query("call mdm.heartbeat($1, $2, $3, $4, $5)", values)).rows[0].answer;
  for (const each of attempts) if (stop[each.job.lease_no]) each.abort(stop[each.job.lease_no]);
  if (due) claimNow.ring();
  for (const { job, finalSteps } of attempts.filter((each) => each.finalSteps.progress)) {
    await session.begin();
    await client.query(SAVE_STEPS, [job.id, job.lease_no, { progress: finalSteps.progress }]);
    await client.query("commit");
  }
}

const leases = (attempts: Attempt[]) => [attempts.map(({ job }) => job.id), attempts.map(({ job }) => job.lease_no)];

async function keepAlive(session: Session): Promise<void> {
  while (!stopped) await Promise.all([beatNow.next(), heartbeat(session)]);
}

// Starts jobs and stops handlers at once. Without this, both take up to a second.
async function listen(session: Session): Promise<void> {
  const client = await session.connect();
  const { rows } = await client.query("select pg_backend_pid() as pid");
  // A pooler makes up its own process ID, and may not pass notifications on.
  listening = "processID" in client && rows[0].pid === client.processID;
  let isLost = false;
  if (listening) {
    client.on("end", () => (isLost = true));
    client.on("notification", ({ payload = "" }) => {
      if (KINDS.includes(payload)) claimNow.ring();
      else if (payload === "schedules" || payload === `stop ${WORKER_ID}`) beatNow.ring();
    });
    await client.query("listen mdm_jobs");
    beatNow.ring();
  }
  while (!stopped && !isLost) await tick.next();
}

async function repeat(task: typeof work, isOver: () => boolean, session = new Session()): Promise<void> {
  while (!isOver()) {
    await task(session)
      .finally(() => session.close())
      .catch((error) => sleep(1000, console.error(error)));
  }
}

// For tests: runs the due jobs one after another, and returns when none is left. It enforces no timeout.
export async function runDue(session = new Session()): Promise<void> {
  try {
    do await heartbeat(session);
    while (await runNext(session));
    await heartbeat(session, []);
  } finally {
    session.close();
  }
}

async function main(): Promise<never> {
  const session = new Session();
  await session.connect();
  const firstSignal = signalled.next();
  for (const name of ["SIGINT", "SIGTERM"]) process.on(name, () => signalled.ring());
  await heartbeat(session);
  session.close();
  setInterval(() => [claimNow, beatNow, tick].forEach((bell) => bell.ring()), 1000);
  const helpers = [
    repeat(keepAlive, () => stopped),
    repeat(keepAlive, () => stopped), // so that one goes on while the other does slow maintenance
    repeat(listen, () => stopped, new Session(process.env.JOBRUNNER_LISTEN_DSN)),
  ];
  const slots = Array.from({ length: SLOTS }, () => repeat(work, () => stopping));

  await firstSignal;
  stopping = true;
  console.error(`stopping: running jobs have ${GRACE_SECONDS} seconds, or until a second signal`);
  await Promise.race([Promise.all(slots), sleep(GRACE_SECONDS * 1000), signalled.next()]);
  setTimeout(() => process.exit(1), 4500); // if the database does not answer
  stopped = true;
  const unfinished = [...running];
  for (const each of unfinished) each.abort("the worker is stopping");
  await Promise.race([Promise.all([...slots, ...helpers]), sleep(2000)]); // lets handlers clean up
  const client = await session.begin();
  await client.query("select mdm.release_jobs($1, $2)", leases(unfinished)); // gives their attempts back
  await client.query("commit");
  running.clear();
  await heartbeat(session, []); // signs off
  process.exit(0); // a handler's own pool or timer would keep the process alive
}

if (import.meta.main) await main();
