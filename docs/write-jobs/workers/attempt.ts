// One run of a handler: its transaction, its steps and waits, and the report of its outcome.
import { AsyncLocalStorage } from "node:async_hooks";
import { setTimeout as sleep } from "node:timers/promises";
import { inspect } from "node:util";
import { type Client, DatabaseError, type Pool } from "pg";
import { type Session, Transaction, createPool } from "./job-database.ts";

// A job has all columns of mdm.aa_job.
export type Job<Payload = any> = {
  id: string;
  lease_no: string;
  job_kind: string;
  tenant_id: string | null;
  attempts: number;
  payload: Payload;
};
export type Context = Pick<Attempt, "db" | "signal" | "step" | "wait" | "progress">;
export type Handler<Payload = any> = (job: Job<Payload>, context: Context) => unknown;
export type Outcome = { status: string; result?: any };
type Scope = { last: Promise<unknown>; turns: number; isOver?: boolean };

const CAUGHT_ERRORS = "jobrunner.caught_errors"; // a step that keeps the errors of other steps
const NEEDS_REPAIR = "jobrunner.needs_repair"; // a step that tells a stop for a repair from a death
const TRANSIENT = /^(08|25006|25P03|40|53|55P03|57)/; // SQLSTATEs that a new connection or another try may cure
const BAD_ARGUMENT = /^(MJ005|MJ007|22)/;
export const SAVE_STEPS = "select mdm.save_steps(array[$1::bigint], array[$2::bigint], array[$3::jsonb])";
const scopes = new AsyncLocalStorage<Scope>(); // set inside a step
const never = () => new Promise<never>(() => {});

// Sends the job to the dead letter queue without further attempts.
export class PermanentError extends Error {
  override name = this.constructor.name;
  retryable = false;
}

// A child is dead or cancelled, or the wait has timed out.
export class WaitFailed extends PermanentError {
  outcomes: Outcome[];
  constructor(name: string, outcomes: Outcome[]) {
    super(`wait '${name}' ended with ${[...new Set(outcomes.map((each) => each.status))]}`);
    this.outcomes = outcomes;
  }
}

// Stands for any error of a step, so that every run of a workflow can get the same one.
export class StepFailed extends Error {
  override name = "StepFailed";
  retryable: boolean;
  constructor(text: string, retryable: boolean, cause?: unknown) {
    super(text, { cause });
    this.retryable = retryable;
  }
}

export class Attempt {
  job: Job;
  finalSteps: Record<string, unknown> = {}; // saved with the outcome
  #session: Session;
  #stop = new AbortController();
  #transaction: Transaction | undefined; // once the handler has used `db`
  #end: unknown; // an error that decides the outcome, whatever the handler does next
  #waiting: unknown[] | undefined; // the arguments of the wait that ends this run
  #suspended = Promise.withResolvers<void>();
  #caught: Record<string, [text: string, retryable: boolean]> | undefined;
  #calls = new Map<string, number>();
  #steps = new Set<string>(); // those that are running or have succeeded
  #waits = new Set<string>();
  #scope: Scope = { last: Promise.resolve(), turns: 0 };
  signal = this.#stop.signal;

  constructor(job: Job, session: Session) {
    this.job = job;
    this.#session = session;
  }

  // The job's transaction begins on first use. It commits with the step, or else with the completion.
  db: Pool = createPool(async (...query) => {
    if ((scopes.getStore() ?? this.#scope).turns > 0) throw new Error("await each step and wait before you use db");
    if (this.#waiting) await never();
    this.#check();
    const refuse = (reason: string) => (this.#end = new PermanentError(reason));
    this.#transaction ??= new Transaction(this.#retry(() => this.#session.begin(true)), refuse);
    return this.#transaction.query(...query);
  });

  // Calls `work` and saves its value as JSON, unless an earlier run has. Throws StepFailed.
  step = <Value>(name: string, work: () => Value): Promise<Awaited<Value>> =>
    this.#inTurn(async () => {
      if (/^(progress$|result$|attempt |$)/.test(name) || Buffer.byteLength(name) > 200) {
        throw new PermanentError(`a step cannot be called '${name}': use progress(), return a result, or rename it`);
      }
      if (this.#steps.has(name)) {
        this.finalSteps[NEEDS_REPAIR] = true;
        this.#end = new PermanentError(`step '${name}' is used twice: rename its later calls, and replay the job`);
        throw this.#end;
      }
      const caught = (this.#caught ??= JSON.parse((await this.#commit("save_step_text", [CAUGHT_ERRORS])) ?? "{}"));
      this.#calls.set(name, (this.#calls.get(name) ?? 0) + 1);
      const call = `${name} ${this.#calls.get(name)}`; // a loop may try a step again
      if (caught[call]) throw new StepFailed(caught[call][0], caught[call][1]);
      const saved = await this.#commit("save_step_text", [name]); // without a value, it reads
      this.#steps.add(name);
      if (saved !== null) return JSON.parse(saved);
      const scope: Scope = { last: Promise.resolve(), turns: 0 };
      try {
        const close = () => scope.last.then(() => (scope.isOver = true));
        const text = encode(await scopes.run(scope, async () => work()).finally(close));
        this.#check();
        return JSON.parse(await this.#commit("save_step_text", [name, text]));
      } catch (error) {
        this.#steps.delete(name);
        const hadTransaction = Boolean(this.#transaction);
        await this.#rollback();
        if (hadTransaction && !this.#session.client) {
          this.#end = new Error(`step '${name}' has lost its connection: ${describe(error)}`);
        }
        this.#check(); // what ends the run is not the step's failure, so the handler must not compensate for it
        caught[call] = [describe(error), isRetryable(error)];
        throw new StepFailed(describe(error), isRetryable(error), error);
      }
    });

  // Returns the outcomes of jobs, signals or a sleep, or else ends this run. Throws WaitFailed.
  wait = (name: string, items: object[], timeout: string | null = null): Promise<Outcome[]> =>
    this.#inTurn(async () => {
      if (this.#waits.has(name) || scopes.getStore()) {
        throw new PermanentError(`wait '${name}' is used twice, or inside a step`);
      }
      this.#waits.add(name);
      const query = "select (select outcomes::text from mdm.get_waits($1, $2) where name = $3) as value";
      const saved = items.length === 0 ? "[]" : await this.#commit(query, [name]);
      if (saved === null) {
        this.#waiting = [name, JSON.stringify(items), timeout];
        this.#suspended.resolve();
        return never(); // the handler's `catch` would swallow an exception
      }
      const outcomes: Outcome[] = parse(saved);
      if (outcomes.some((each) => each.status !== "done")) throw new WaitFailed(name, outcomes);
      return outcomes;
    });

  // Shows the job's progress. The next heartbeat saves it.
  progress = (done: number, total: number | null = null, note: string | null = null): void => {
    this.finalSteps.progress = JSON.parse(encode({ done, total, note }));
  };

  // Tells the handler to stop. Closing its connection ends its query, and frees its locks.
  abort(reason: string): void {
    this.#stop.abort(new Error(`the job must stop: ${reason}`));
    if (this.#transaction) this.#session.close();
    this.#transaction?.close(this.signal.reason);
  }

  async run(handler: Handler): Promise<void> {
    const { db, signal, step, wait, progress } = this;
    const waits = this.#suspended.promise;
    try {
      let result;
      try {
        result = await Promise.race([handler(this.job, { db, signal, step, wait, progress }), waits]);
      } catch (error) {
        throw this.#end ?? error;
      } finally {
        await Promise.race([this.#scope.last, waits]); // steps that the handler has left running
      }
      await (this.#waiting ? this.#suspend(this.#waiting) : this.#finish(result));
    } catch (error) {
      this.#end = new Error("the handler has returned");
      console.error(`job ${this.job.id} failed`, error);
      if (signal.aborted) return this.#rollback(); // the lease has ended, or the worker is about to release the job
      const fail = (text: string) => this.report("fail_job", text, isRetryable(error));
      // The database may lack a character of the text.
      await fail(describe(error)).catch(() => fail(describe(error).replace(/[^ -~]/g, "?")));
    }
  }

  // Ends the attempt without its writes, unless it has ended already.
  async report(name: string, ...values: unknown[]): Promise<void> {
    await this.#rollback();
    this.finalSteps = { progress: this.finalSteps.progress, [NEEDS_REPAIR]: this.finalSteps[NEEDS_REPAIR] };
    await this.#commit(name, values, true).catch((error) => {
      if (error.code !== "MJ001") throw error;
    });
  }

  async #finish(result: unknown): Promise<void> {
    this.#check();
    this.#end = new Error("the handler has returned");
    try {
      if (result !== undefined && result !== null) this.finalSteps.result = JSON.parse(encode(result));
    } catch (error) {
      this.finalSteps["jobrunner.dropped_result"] = describe(error); // the work is done, and must not be repeated
    }
    await this.#commit("finish_job", [], true);
  }

  async #suspend(wait: unknown[]): Promise<void> {
    await this.#rollback();
    if (Object.keys(this.#caught ?? {}).length > 0) this.finalSteps[CAUGHT_ERRORS] = this.#caught;
    await this.#commit("wait_for_jobs", wait, true).catch((error) => {
      throw BAD_ARGUMENT.test(error.code) ? new PermanentError(`a wait was refused: ${error.message}`) : error;
    });
  }

  #check(): void {
    if (this.#end) throw this.#end;
    if (scopes.getStore()?.isOver) throw new Error("the step has ended");
    this.signal.throwIfAborted();
  }

  // Steps and waits share a connection, so those of a Promise.all take turns. Each ends a transaction that only read.
  #inTurn<Value>(work: () => Promise<Value>): Promise<Value> {
    const scope = scopes.getStore() ?? this.#scope;
    const turn = async () => {
      if (this.#waiting) await never();
      this.#check();
      if (this.#transaction) {
        const client = await this.#transaction.unlock();
        const { rows } = await client.query("select pg_current_xact_id_if_assigned() as id");
        if (rows[0].id) {
          this.#end = new PermanentError("a later run would repeat a write before a step or wait: put it in a step");
          throw this.#end;
        }
        await client.query("commit");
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
  async #commit(name: string, rest: unknown[], isFinal = false): Promise<any> {
    const key = [this.job.id, this.job.lease_no];
    const values = [...key, ...rest];
    const query = name.includes(" ") ? name : `select mdm.${name}(${values.map((_, i) => `$${i + 1}`)}) as value`;
    const send = async (client: Client) => {
      const steps = JSON.stringify(this.finalSteps);
      if (isFinal && steps !== "{}") await client.query(SAVE_STEPS, [...key, steps]);
      const { rows } = await client.query(query, values);
      await client.query("commit");
      return rows[0].value;
    };
    if (!this.#transaction) return this.#retry(() => this.#session.begin().then(send));
    const client = await this.#transaction.unlock();
    this.#transaction = undefined;
    // Only once, because nobody can send the handler's writes again.
    return send(client).catch((error) => {
      if (isTransient(error)) this.#end = error; // they may have committed
      throw error;
    });
  }

  // Waits out an outage. The lease makes each call safe to repeat.
  async #retry<Value>(send: () => Promise<Value>): Promise<Value> {
    for (;;) {
      try {
        return await send();
      } catch (error) {
        const isConnected = Boolean(this.#session.client);
        this.#session.close();
        if ((isConnected && !isTransient(error)) || this.signal.aborted) throw error;
        await sleep(1000, console.error(`job ${this.job.id}: trying again after ${error}`));
      }
    }
  }

  async #rollback(): Promise<void> {
    await this.#transaction?.close(new Error("the job's transaction was rolled back"));
    this.#transaction = undefined;
    await this.#session.client?.query("rollback").catch(() => this.#session.close());
  }
}

const isTransient = (error: unknown) => !(error instanceof DatabaseError) || TRANSIENT.test(error.code ?? "");
const isRetryable = (error: unknown) => Object(error).retryable !== false;

// Returns the JSON text of a step's value or a result.
function encode(value: unknown): string {
  try {
    const text = JSON.stringify(value) ?? "null";
    if (Buffer.byteLength(text) <= 2 ** 20 && !/\\u(0000|d[89a-f])/.test(text.replaceAll("\\\\", ""))) return text;
    throw new Error("it exceeds 1 MiB, or has a NUL character or a lone surrogate");
  } catch (error) {
    throw new PermanentError(`a value cannot be saved: ${(error as Error).message}`);
  }
}

// Like JSON.parse, but an integer that a number would round becomes a string, as a bigint does in node-postgres.
export function parse(text: string): any {
  return JSON.parse(text, (_, value, { source = "" }: { source?: string } = {}) =>
    /^-?\d+$/.test(source) && !Number.isSafeInteger(value) ? source : value,
  );
}

// Returns an error's text, without what PostgreSQL cannot store. Its causes come first, since a long text is cut off.
function describe(error: unknown, depth = 5): string {
  if (error instanceof StepFailed) return error.message;
  if (!(error instanceof Error)) return inspect(error);
  const cause = error instanceof AggregateError ? error.errors[0] : error.cause;
  const text = String(error).replaceAll("\0", "").toWellFormed();
  return cause === undefined || depth === 0 ? text : `${describe(cause, depth - 1)}\nwhich caused ${text}`;
}
