// The worker's connections, and the job's transaction, in which a handler's own transactions become savepoints.
import { Client, Pool, type QueryConfig, type QueryResult } from "pg";

const BEGIN = /^\s*(?:begin|start)(?:\s+(?:work|transaction))?(\s[a-z\s,]*)?;?\s*$/i;
const END = /^\s*(commit|end|rollback|abort)(\s+(work|transaction))?[\s;]*$/i;
const STALL_SECONDS = 10;
// The first setting ends a query whose connection is closed, except on a Windows server.
// A commit runs the cursor's query, which fails. So nothing can commit until we have closed that cursor.
const SET_UP = `
  do $$ begin set local client_connection_check_interval = '1s'; exception when invalid_parameter_value then end $$;
  set local idle_in_transaction_session_timeout = '15min';
  declare commit_guard cursor with hold for select current_setting('only the worker may commit')`;

type Send = (connection: object, query: string | QueryConfig, values?: unknown[]) => Promise<QueryResult>;

// A connection that is made when it is needed, and again after `close`. By default, it uses the PG* variables.
export class Session {
  client: Client | undefined;
  #url: string | undefined;

  constructor(url?: string) {
    this.#url = url;
  }

  async connect(): Promise<Client> {
    if (this.client) return this.client;
    const client = new Client({ connectionString: this.#url });
    client.on("error", () => {}); // its next query fails
    await client.connect();
    return (this.client = client);
  }

  // A pooler may not keep session settings, so each transaction names its isolation.
  async begin(forHandler = false): Promise<Client> {
    const client = await this.connect();
    await client.query(`begin isolation level read committed; ${forHandler ? SET_UP : ""}`);
    return client;
  }

  close(): void {
    this.client?.end().catch(() => {});
    this.client = undefined;
  }
}

// The job's transaction. As in a pool of one connection, the handler's queries and transactions take turns.
export class Transaction {
  #client: Promise<Client>;
  #refuse: (reason: string) => Error;
  #line: (() => void)[] = []; // the first one has the turn
  #owner: object | undefined; // the connection that has sent `begin`, and keeps the turn
  #stall: NodeJS.Timeout | undefined;
  #error: Error | undefined; // why nothing more may be sent

  constructor(client: Promise<Client>, refuse: (reason: string) => Error) {
    this.#client = client;
    this.#refuse = refuse;
  }

  query: Send = async (connection, query, values) => {
    const text = typeof query === "string" ? query : query.text;
    const isOwner = this.#owner === connection;
    if (!isOwner) await this.#takeTurn();
    clearInterval(this.#stall);
    try {
      if (!BEGIN.test(text) && !END.test(text)) return await this.#send(query, values);
      const result = await this.#send(this.#toSavepoint(text, isOwner));
      this.#owner = isOwner ? undefined : connection;
      return result;
    } finally {
      if (this.#owner === connection) this.#watchForStall();
      else if (!isOwner || END.test(text)) this.#endTurn();
    }
  };

  // Returns the client, on which the worker may now commit.
  async unlock(): Promise<Client> {
    if (this.#owner) throw this.#error ?? this.#refuse("end each transaction before a step, a wait or a return");
    await this.query(this, "close commit_guard");
    return this.#client;
  }

  // Fails the queries that are waiting, and all later ones.
  async close(error: Error): Promise<void> {
    this.#error ??= error;
    clearInterval(this.#stall);
    for (const wake of this.#line.splice(0)) wake();
    await this.#client.catch(() => {});
  }

  #toSavepoint(text: string, isOwner: boolean): string {
    if (BEGIN.test(text) === isOwner) {
      throw this.#error ?? this.#refuse("begin and commit must come in pairs: to commit early, use a step");
    }
    if (/serializable|repeatable/i.test(text)) {
      throw this.#refuse("a job's transaction is read committed: remove the isolation level, and lock rows instead");
    }
    if (/rollback|abort/i.test(text)) return "rollback to savepoint handler; release savepoint handler";
    if (isOwner) return "release savepoint handler";
    return `savepoint handler; ${/read\s+only/i.test(text) ? "set transaction read only" : ""}`;
  }

  async #send(query: string | QueryConfig, values?: unknown[]): Promise<QueryResult> {
    const client = await this.#client;
    if (this.#error) throw this.#error;
    const result = client.query(query, values);
    await result.catch(() => client.query("")).catch(() => {}); // an error arrives before the transaction's status
    if (client.getTransactionStatus() !== "I" || this.#error) return result;
    this.close(this.#refuse("a query has ended the job's transaction: send begin, commit and rollback alone"));
    throw this.#error;
  }

  #takeTurn(): Promise<void> {
    return new Promise((wake) => {
      this.#line.push(wake);
      if (this.#line.length === 1 || this.#error) wake();
    });
  }

  #endTurn(): void {
    this.#line.shift();
    this.#line[0]?.();
  }

  // A transaction that awaits a query on another connection would wait for ever.
  #watchForStall(): void {
    const reason = "a query waits for an idle transaction: inside a transaction, use tx instead of db";
    clearInterval(this.#stall);
    this.#stall = setInterval(() => this.#line.length > 1 && this.close(new Error(reason)), STALL_SECONDS * 1000);
  }
}

// Returns a pool that opens no connection, and gives all its queries to `send`.
export function createPool(send: Send): Pool {
  const connect = () => {
    const connection: object = { query: (query: string, values?: unknown[]) => send(connection, query, values) };
    return Object.assign(connection, { release() {} });
  };
  return Object.assign(new Pool(), connect(), { connect: async () => connect() });
}
