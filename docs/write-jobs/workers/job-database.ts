// The worker's connections, and the job's transaction, in which a handler's own transactions become savepoints.
import { Client, Pool, type QueryConfig, type QueryResult } from "pg";

const BEGIN = /^\s*(?:begin|start)(?:\s+(?:work|transaction))?(\s[a-z\s,]*)?;?\s*$/i;
const END = /^\s*(commit|end|rollback|abort)(\s+(work|transaction))?[\s;]*$/i;
const ROLLBACK = /^\s*(rollback|abort)\b/i;
// The first setting ends a query whose connection is closed, except on a Windows server.
// A commit runs the cursor's query, which fails. So nothing can commit until we have closed that cursor.
const SET_UP = `
  do $$ begin set local client_connection_check_interval = '1s'; exception when invalid_parameter_value then end $$;
  set local idle_in_transaction_session_timeout = '15min';
  declare commit_guard cursor with hold for select current_setting('only the worker may commit')`;

type Query = string | QueryConfig;
type Send = (connection: object, query: Query, values?: unknown[]) => Promise<QueryResult>;
const textOf = (query: Query) => (typeof query === "string" ? query : query.text);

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

// The job's transaction. It runs the statements of all the handler's connections, one at a time.
export class Transaction {
  open = new Set<object>(); // the connections that have sent `begin`
  last: Promise<unknown> = Promise.resolve();
  #owner: object | undefined; // the connection that has the savepoint, until another one sends a statement
  #error: Error | undefined; // why nothing may commit
  #client: Promise<Client>;
  #refuse: (reason: string) => Error;

  constructor(client: Promise<Client>, refuse: (reason: string) => Error) {
    this.#client = client;
    this.#refuse = refuse;
  }

  query: Send = (...query) => {
    const result = this.last.then(() => this.#send(...query));
    this.last = result.catch(() => {});
    return result;
  };

  // Returns the client, on which the worker may now commit.
  async unlock(): Promise<Client> {
    await this.last;
    if (this.#error) throw this.#error;
    if (this.open.size > 0) throw this.#refuse("end each transaction before a step, a wait or a return");
    const client = await this.#client;
    await client.query("close commit_guard");
    return client;
  }

  #send: Send = async (connection, query, values) => {
    const [client, text] = [await this.#client, textOf(query)];
    const [isOpen, isOwner] = [this.open.has(connection), this.#owner === connection];
    if (ROLLBACK.test(text) && isOpen && !isOwner) {
      this.#error ??= new Error("a transaction that overlaps other queries cannot roll back alone: run them in turn");
      return client.query(""); // so that the handler sees the error that has caused the rollback
    }
    if (this.#error) throw this.#error;
    if (END.test(text)) {
      if (!isOpen) throw this.#refuse("commit and rollback need a begin: to commit early, use a step");
      if (ROLLBACK.test(text)) await client.query("rollback to savepoint handler");
      if (isOwner) await this.#release(client);
      this.open.delete(connection);
      return client.query("");
    }
    if (this.#owner && !isOwner) await this.#release(client);
    if (BEGIN.test(text)) {
      if (isOpen) throw this.#refuse("begin was sent twice: give each transaction its own db.connect()");
      if (/serializable|repeatable/i.test(text)) {
        throw this.#refuse("a job's transaction is read committed: remove the isolation level, and lock rows instead");
      }
      await client.query(`savepoint handler; ${/read\s+only/i.test(text) ? "set transaction read only" : ""}`);
      this.open.add((this.#owner = connection));
      return client.query("");
    }
    const result = client.query(query, values);
    await result.catch(() => client.query("")).catch(() => {}); // an error arrives before the transaction's status
    if (client.getTransactionStatus() !== "I") return result;
    this.#error = this.#refuse("a query has ended the job's transaction: send begin, commit and rollback alone");
    throw this.#error;
  };

  async #release(client: Client): Promise<void> {
    await client.query("release savepoint handler");
    this.#owner = undefined;
  }
}

// Returns a pool that opens no connection, and gives all its queries to `send`.
export function createPool(send: Send, hasOpenTransaction: () => boolean): Pool {
  let turn = Promise.resolve();
  const connect = (mustWait: boolean) => {
    let endTurn = () => {};
    const query = async (query: Query, values?: unknown[]) => {
      const isBegin = BEGIN.test(textOf(query));
      if (mustWait && isBegin) {
        const previous = turn;
        endTurn();
        turn = new Promise((resolve) => (endTurn = resolve));
        await previous;
      }
      const result = send(connection, query, values);
      if (isBegin) result.catch(endTurn);
      if (END.test(textOf(query))) result.then(endTurn, endTurn);
      return result;
    };
    const connection = { query, release: () => endTurn() };
    return connection;
  };
  // The transactions of a Promise.all take turns. One that starts later may be nested, and would wait for ever.
  const methods = { query: connect(false).query, connect: async () => connect(!hasOpenTransaction()) };
  return Object.assign(new Pool(), methods);
}
