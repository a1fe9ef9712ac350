// A complete worker: it claims jobs, sends heartbeats and listens for notifications. attempt.js runs each job.
const { randomUUID } = require("node:crypto");
const { hostname } = require("node:os");
const { setTimeout: sleep } = require("node:timers/promises");
const { Attempt, SAVE_STEPS, Session, parse } = require("./attempt");
const handlers = require("./handlers");

// `next` resolves at the next call of `ring`.
class Bell {
  next = new Promise((resolve) => (this.resolve = resolve));
  ring() {
    this.resolve();
    this.next = new Promise((resolve) => (this.resolve = resolve));
  }
}

const WORKER_ID = `${hostname()}/${process.pid}/${randomUUID()}`;
const KINDS = Object.keys(handlers);
const SLOTS = 4;
const running = new Set();
const [claimNow, beatNow, tick] = [new Bell(), new Bell(), new Bell()];
let [stopping, stopped, listening] = [false, false, false];

// Runs one job after another.
async function work(session) {
  for (let wasBusy = false; !stopping; ) {
    const woken = claimNow.next;
    await session.begin();
    const claim = "select *, payload::text as payload from mdm.claim_job($1, $2)";
    const [job] = (await session.query(claim, [WORKER_ID, KINDS])).rows;
    if (job) {
      await run(new Attempt({ ...job, payload: parse(job.payload) }, session));
    } else {
      await session.query("commit");
      if (wasBusy) beatNow.ring(); // the last job may have ended a wait
      await woken;
    }
    wasBusy = Boolean(job);
  }
}

async function run(attempt) {
  await attempt.session.query("commit").catch(async (error) => {
    await attempt.report("release_job"); // the claim may have committed even so
    throw error;
  });
  running.add(attempt);
  await attempt.run(handlers[attempt.job.job_kind]).finally(() => running.delete(attempt));
}

async function heartbeat(session, kinds = KINDS) {
  const attempts = [...running];
  const jobs = attempts.map((each) => each.job);
  const values = [WORKER_ID, kinds, jobs.map((job) => job.id), jobs.map((job) => job.lease_no), { notify: listening }];
  const { stop, due } = (await session.query("call mdm.heartbeat($1, $2, $3, $4, $5)", values)).rows[0].answer;
  for (const each of attempts) if (stop[each.job.lease_no]) each.stop.abort(stop[each.job.lease_no]);
  if (due) claimNow.ring();
  for (const { job, finalSteps } of attempts.filter((each) => each.finalSteps.progress)) {
    await session.begin();
    await session.query(SAVE_STEPS, [job.id, job.lease_no, { progress: finalSteps.progress }]);
    await session.query("commit");
  }
}

async function keepAlive(session) {
  while (!stopped) await Promise.all([beatNow.next, heartbeat(session)]);
}

// Starts jobs and stops handlers at once. Without this, both take up to a second.
async function listen(session) {
  const { rows } = await session.query("select pg_backend_pid() as pid");
  // A pooler makes up its own process ID, and may not pass notifications on.
  listening = rows[0].pid === session.client.processID;
  let isLost = false;
  if (listening) {
    session.client.on("end", () => (isLost = true));
    session.client.on("notification", ({ payload }) => {
      if (KINDS.includes(payload)) claimNow.ring();
      else if (payload === "schedules" || payload === `stop ${WORKER_ID}`) beatNow.ring();
    });
    await session.query("listen mdm_jobs");
    beatNow.ring();
  }
  while (!stopped && !isLost) await tick.next;
}

async function repeat(task, isOver, session = new Session()) {
  while (!isOver()) {
    await task(session)
      .finally(() => session.close())
      .catch((error) => sleep(1000, console.error(error)));
  }
}

async function main() {
  for (const name of ["SIGINT", "SIGTERM"]) process.on(name, () => (stopping = true));
  const session = new Session();
  await heartbeat(session);
  session.close();
  const timer = setInterval(() => [claimNow, beatNow, tick].forEach((bell) => bell.ring()), 1000);
  const helpers = [
    repeat(keepAlive, () => stopped),
    repeat(keepAlive, () => stopped), // so that one goes on while the other does slow maintenance
    repeat(listen, () => stopped, new Session(process.env.JOBRUNNER_LISTEN_DSN)),
  ];
  await Promise.all(Array.from({ length: SLOTS }, () => repeat(work, () => stopping)));
  stopped = true;
  await Promise.all(helpers);
  clearInterval(timer);
  await heartbeat(session, []); // signs off
  session.close();
}

main();
