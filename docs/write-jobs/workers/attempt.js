// One run of a handler: its transaction, its steps and waits, and the report of its outcome.
const { AsyncLocalStorage } = require("node:async_hooks");
const { setTimeout: sleep } = require("node:timers/promises");
const { inspect } = require("node:util");
const { Client, DatabaseError } = require("pg");

const CAUGHT_ERRORS = "jobrunner.caught_errors"; // a step that keeps the errors of other steps
const NEEDS_REPAIR = "jobrunner.needs_repair"; // a step that tells a stop for a repair from a death
const TRANSIENT = /^(08|25006|25P03|40|53|55P03|57)/; // SQLSTATEs that a new connection or another try may cure
const BAD_ARGUMENT = /^(MJ005|MJ007|22)/;
const SAVE_STEPS = "select mdm.save_steps(array[$1::bigint], array[$2::bigint], array[$3::jsonb])";
const scopes = new AsyncLocalStorage(); // set inside a step
const never = () => new Promise(() => {});

// Sends the job to the dead letter queue without further attempts.
class PermanentError extends Error {
  name = this.constructor.name;
  retryable = false;
}

// A child is dead or cancelled, or the wait has timed out.
class WaitFailed extends PermanentError {
  constructor(name, outcomes) {
    super(`wait '${name}' ended with ${[...new Set(outcomes.map((each) => each.status))]}`);
    this.outcomes = outcomes;
  }
}

// Stands for any error of a step, so that every run of a workflow can get the same one.
class StepFailed extends Error {
  name = "StepFailed";
  constructor(text, retryable, cause) {
    super(text, { cause });
    this.retryable = retryable;
  }
}

// A connection that is made when it is needed, and again after `close`.
class Session {
  constructor(connectionString) {
    this.connectionString = connectionString; // by default, the PG* environment variables
  }

  async query(...query) {
    if (!this.client) {
      const client = new Client({ connectionString: this.connectionString });
      client.on("error", () => {}); // its next query fails
      await client.connect();
      this.client = client;
    }
    return this.client.query(...query);
  }

  // A pooler may not keep session settings, so each transaction names its isolation.
  begin = () => this.query("begin isolation level read committed");

  close() {
    this.client?.end().catch(() => {});
    this.client = undefined;
  }
}

// Handlers get `db.query`, `signal`, `step`, `wait` and `progress`.
class Attempt {
  stop = new AbortController();
  finalSteps = {}; // saved with the outcome
  #transaction; // a promise, once the handler has begun one
  #end; // an error that decides the outcome, whatever the handler does next
  #waiting; // the arguments of the wait that ends this run
  #onWait;
  #caught;
  #calls = new Map();
  #steps = new Set(); // those that are running or have succeeded
  #waits = new Set();
  #scope = { last: Promise.resolve(), turns: 0 };

  constructor(job, session) {
    this.job = job;
    this.session = session;
  }

  // The job's transaction begins on first use. It commits with the step, or else with the completion.
  query = async (...query) => {
    if ((scopes.getStore() ?? this.#scope).turns > 0) throw new Error("await each step and wait before you use db");
    await this.#check();
    await (this.#transaction ??= this.#retry(async () => {
      await this.session.begin();
      await this.session.query("set local idle_in_transaction_session_timeout = '15min'");
    }));
    return this.session.query(...query);
  };

  // Calls `work` and saves its value, unless an earlier run has. Throws StepFailed.
  step = (name, work) =>
    this.#inTurn(async () => {
      if (/^(progress$|result$|attempt |$)/.test(name) || Buffer.byteLength(name) > 200) {
        throw new PermanentError(`a step cannot be called '${name}': use progress(), return a result, or rename it`);
      }
      if (this.#steps.has(name)) {
        this.finalSteps[NEEDS_REPAIR] = true;
        this.#end = new PermanentError(`step '${name}' is used twice: rename its later calls, and replay the job`);
        throw this.#end;
      }
      this.#caught ??= JSON.parse((await this.#commit("save_step_text", [CAUGHT_ERRORS])) ?? "{}");
      this.#calls.set(name, (this.#calls.get(name) ?? 0) + 1);
      const call = `${name} ${this.#calls.get(name)}`; // a loop may try a step again
      if (this.#caught[call]) throw new StepFailed(...this.#caught[call]);
      const saved = await this.#commit("save_step_text", [name]); // without a value, it reads
      this.#steps.add(name);
      if (saved !== null) return JSON.parse(saved);
      const scope = { last: Promise.resolve(), turns: 0 };
      try {
        const close = () => scope.last.then(() => (scope.isOver = true));
        const text = encode(await scopes.run(scope, async () => work()).finally(close));
        await this.#check();
        return JSON.parse(await this.#commit("save_step_text", [name, text]));
      } catch (error) {
        this.#steps.delete(name);
        const hadTransaction = Boolean(this.#transaction);
        await this.#rollback();
        if (hadTransaction && !this.session.client) {
          this.#end = new Error(`step '${name}' has lost its connection: ${describe(error)}`);
        }
        await this.#check(); // what ends the run is not the step's failure, so the handler must not compensate for it
        this.#caught[call] = [describe(error), error?.retryable !== false];
        throw new StepFailed(...this.#caught[call], error);
      }
    });

  // Returns the outcomes of jobs, signals or a sleep, or else ends this run. Throws WaitFailed.
  wait = (name, items, timeout = null) =>
    this.#inTurn(async () => {
      if (this.#waits.has(name) || scopes.getStore()) {
        throw new PermanentError(`wait '${name}' is used twice, or inside a step`);
      }
      this.#waits.add(name);
      const query = "select (select outcomes::text from mdm.get_waits($1, $2) where name = $3) as value";
      const saved = items.length === 0 ? "[]" : await this.#commit(query, [name]);
      if (saved === null) {
        this.#waiting = [name, JSON.stringify(items), timeout];
        this.#onWait();
        return never(); // the handler's `catch` would swallow an exception
      }
      const outcomes = parse(saved);
      if (outcomes.some((each) => each.status !== "done")) throw new WaitFailed(name, outcomes);
      return outcomes;
    });

  // Shows the job's progress. The next heartbeat saves it.
  progress = (done, total = null, note = null) => {
    this.finalSteps.progress = JSON.parse(encode({ done, total, note }));
  };

  async run(handler) {
    const { query, step, wait, progress } = this;
    const waits = new Promise((resolve) => (this.#onWait = resolve));
    try {
      let result;
      try {
        const context = { db: { query }, signal: this.stop.signal, step, wait, progress };
        result = await Promise.race([handler(this.job, context), waits]);
      } catch (error) {
        throw this.#end ?? error;
      } finally {
        await Promise.race([this.#scope.last, waits]); // steps that the handler has left running
      }
      await (this.#waiting ? this.#suspend() : this.#finish(result));
    } catch (error) {
      this.#end = new Error("the handler has returned");
      console.error(`job ${this.job.id} failed`, error);
      const fail = (text) => this.report("fail_job", text, error?.retryable !== false);
      // The database may lack a character of the text.
      await fail(describe(error)).catch(() => fail(describe(error).replace(/[^ -~]/g, "?")));
    }
  }

  // Ends the attempt without its writes, unless it has ended already.
  async report(name, ...values) {
    await this.#rollback();
    this.finalSteps = { progress: this.finalSteps.progress, [NEEDS_REPAIR]: this.finalSteps[NEEDS_REPAIR] };
    await this.#commit(name, values, true).catch((error) => {
      if (error.code !== "MJ001") throw error;
    });
  }

  async #finish(result) {
    await this.#check();
    this.#end = new Error("the handler has returned");
    try {
      if (result !== undefined && result !== null) this.finalSteps.result = JSON.parse(encode(result));
    } catch (error) {
      this.finalSteps["jobrunner.dropped_result"] = describe(error); // the work is done, and must not be repeated
    }
    await this.#commit("finish_job", [], true);
  }

  async #suspend() {
    await this.#rollback();
    if (Object.keys(this.#caught ?? {}).length > 0) this.finalSteps[CAUGHT_ERRORS] = this.#caught;
    await this.#commit("wait_for_jobs", this.#waiting, true).catch((error) => {
      throw BAD_ARGUMENT.test(error.code) ? new PermanentError(`a wait was refused: ${error.message}`) : error;
    });
  }

  async #check() {
    if (this.#waiting) await never();
    if (this.#end) throw this.#end;
    if (scopes.getStore()?.isOver) throw new Error("the step has ended");
    if (this.stop.signal.aborted) throw new Error("the job was cancelled, has timed out or has lost its lease");
  }

  // Steps and waits share a connection, so those of a Promise.all take turns. Each ends a transaction that only read.
  #inTurn(work) {
    const scope = scopes.getStore() ?? this.#scope;
    const turn = async () => {
      await this.#check();
      if (this.#transaction) {
        await this.#transaction;
        if ((await this.session.query("select pg_current_xact_id_if_assigned() as id")).rows[0].id) {
          throw new PermanentError("a later run would repeat a write before a step or wait: put it in a step");
        }
        await this.session.query("commit");
        this.#transaction = undefined;
      }
      return work();
    };
    scope.turns += 1;
    const result = scope.last.then(turn).finally(() => (scope.turns -= 1));
    scope.last = result.catch(() => {});
    return result;
  }

  // Calls a function, or runs a query, with the job's ID and lease number. Commits, and returns its value.
  async #commit(name, rest, isFinal = false) {
    const key = [this.job.id, this.job.lease_no];
    const values = [...key, ...rest];
    const query = name.includes(" ") ? name : `select mdm.${name}(${values.map((_, i) => `$${i + 1}`)}) as value`;
    const send = async () => {
      const steps = JSON.stringify(this.finalSteps);
      if (isFinal && steps !== "{}") await this.session.query(SAVE_STEPS, [...key, steps]);
      const { rows } = await this.session.query(query, values);
      await this.session.query("commit");
      this.#transaction = undefined;
      return rows[0].value;
    };
    if (!this.#transaction) return this.#retry(() => this.session.begin().then(send));
    // Only once, because nobody can send the handler's writes again.
    return this.#transaction.then(send).catch((error) => {
      if (isTransient(error)) this.#end = error; // they may have committed
      throw error;
    });
  }

  // Waits out an outage. The lease makes each call safe to repeat.
  async #retry(send) {
    for (;;) {
      try {
        return await send();
      } catch (error) {
        const isConnected = Boolean(this.session.client);
        this.session.close();
        if ((isConnected && !isTransient(error)) || this.stop.signal.aborted) throw error;
        await sleep(1000, console.error(`job ${this.job.id}: trying again after ${error}`));
      }
    }
  }

  async #rollback() {
    await this.#transaction?.catch(() => {}); // a query that waits for it must not come after the rollback
    this.#transaction = undefined;
    await this.session.client?.query("rollback").catch(() => this.session.close());
  }
}

const isTransient = (error) => !(error instanceof DatabaseError) || TRANSIENT.test(error.code);

// Returns the JSON text of a step's value or a result.
function encode(value) {
  try {
    const text = JSON.stringify(value) ?? "null";
    if (Buffer.byteLength(text) <= 2 ** 20 && !/\\u(0000|d[89a-f])/.test(text.replaceAll("\\\\", ""))) return text;
    throw new Error("it exceeds 1 MiB, or has a NUL character or a lone surrogate");
  } catch (error) {
    throw new PermanentError(`a value cannot be saved: ${error.message}`);
  }
}

// Like JSON.parse, but an integer that a number would round becomes a string, as a bigint does in node-postgres.
function parse(text) {
  const quote = (token) => (/^-?\d+$/.test(token) && !Number.isSafeInteger(Number(token)) ? `"${token}"` : token);
  return JSON.parse(/\d{16}/.test(text) ? text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"|-?[\d.]+/g, quote) : text);
}

// Returns an error's text, without what PostgreSQL cannot store.
function describe(error) {
  const text = error instanceof StepFailed ? error.message : error instanceof Error ? String(error) : inspect(error);
  return Buffer.from(text.replaceAll("\0", "")).toString();
}

module.exports = { Attempt, PermanentError, SAVE_STEPS, Session, StepFailed, WaitFailed, parse };
