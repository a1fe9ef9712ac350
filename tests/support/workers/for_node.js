// The handlers of the scenarios, for the guide's Node.js worker.
const { once } = require("node:events");
const fs = require("node:fs");
const { setTimeout: sleep } = require("node:timers/promises");

const FOLDER = process.env.WORKER_FOLDER;
const BUSY = `${FOLDER}/busy`;
const write = async (job, db, text) => void (await db.query("insert into public.effect values ($1, $2)", [job.id, text]));
const stop = (signal) => signal.aborted || once(signal, "abort");

exports.echo = (job) => job.payload;

exports.flaky = async (job, { db }) => {
  await write(job, db, `attempt ${job.attempts}`);
  if (job.attempts < 3) throw new Error("not yet");
};

exports.late = async (job, { db, signal }) => {
  await write(job, db, "late");
  await stop(signal);
};

exports.stubborn = async (job, { db, signal }) => {
  if (!job.payload.linger) return { overlaps: fs.existsSync(BUSY) };
  fs.writeFileSync(BUSY, "");
  await write(job, db, "cancelled");
  await stop(signal);
  await sleep(1000 * job.payload.linger); // the next job of the key must not start meanwhile
  fs.unlinkSync(BUSY);
};

exports.workflow = async (job, { db, step, wait }) => {
  await step("before", () => write(job, db, "before"));
  const [child] = await wait("child", [{ job_kind: "echo", payload: { n: 7 } }]);
  await wait("pause", [{ sleep: "0.1 seconds" }]);
  await write(job, db, "after");
  return child.result;
};

exports.gated = async (job, { db }) => {
  await write(job, db, `attempt ${job.attempts}`);
  fs.writeFileSync(`${FOLDER}/before ${job.payload.gate}`, "");
  while (!fs.existsSync(`${FOLDER}/${job.payload.gate}`)) await sleep(50);
};

// Follows the actions in the payload; scripts.py describes them.
exports.script = exports.late_script = (job, { db, signal, step, wait, progress }) => {
  const log = `${FOLDER}/${job.id}.log`;
  const note = (text) => fs.appendFileSync(log, `${text}\n`);
  const verbs = {
    write: (text) => write(job, db, text),
    sql: async (query) => void (await db.query(query)),
    step: (name, actions) => step(name, () => follow(actions)),
    wait: async (name, item, timeout) => (await wait(name, [item], timeout))[0].result,
    try: (actions, otherwise) => follow(actions).catch(() => follow(otherwise)),
    together: async (...branches) => void (await Promise.all(branches.map(follow))),
    progress: (done) => progress(done, 3),
    note,
    return: (text) => text.replace("NUL", "\0"),
    raise: (text) => Promise.reject(new Error(text.replace("NUL", "\0"))),
    "raise once": (text) => {
      note(text);
      if (fs.readFileSync(log, "utf8").split(`${text}\n`).length === 2) throw new Error(text);
    },
    pause: async (text) => {
      note(text);
      while (!fs.existsSync(`${FOLDER}/${job.id}.go`) && !signal.aborted) await sleep(50);
    },
  };
  const follow = async (actions) => {
    let value;
    for (const [verb, ...rest] of actions) value = await verbs[verb](...rest);
    return value;
  };
  return follow(job.payload.actions);
};
