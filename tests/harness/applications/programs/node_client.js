// Inserts rows through node-postgres's pool, with its default settings.
"use strict";

const console = require("node:console");
const { env, hrtime } = require("node:process");
const { setTimeout: sleep } = require("node:timers/promises");
const { Pool } = require("pg");

const WORKERS = 2;
const INTERVAL_MS = 200;
// Only a statement with a name stays prepared.
const INSERT = { name: "insert", text: `INSERT INTO ${env.TABLE} VALUES ('node-postgres', $1, $2)` };
const SELECT = {
  name: "select",
  text: `SELECT 1 FROM ${env.TABLE} WHERE driver = 'node-postgres' AND worker = $1 AND number = $2`,
};

const pool = new Pool({ connectionString: env.TARGET });
// Without listeners, a broken connection would end the process.
pool.on("error", (error) => console.error(`idle connection: ${error}`));
pool.on("connect", (client) => client.on("error", (error) => console.error(`connection: ${error}`)));

async function transact(worker, number) {
  const values = [worker, number];
  if (number % 2 === 0) {
    await pool.query({ ...INSERT, values });
    return;
  }
  const client = await pool.connect();
  try {
    await client.query("BEGIN");
    await client.query({ ...INSERT, values });
    if ((await client.query({ ...SELECT, values })).rowCount !== 1) {
      throw new Error("the transaction does not see its own row");
    }
    await client.query("COMMIT");
  } catch (error) {
    // Discards the connection, as `pool.query` does.
    client.release(error);
    throw error;
  }
  client.release();
}

async function work(worker) {
  for (let number = 0; ; number++) {
    const start = hrtime.bigint();
    const outcome = await transact(worker, number).then(
      () => "ok",
      (error) => `error ${error}`.replace(/\s+/g, " "),
    );
    const end = hrtime.bigint();
    console.log(`${worker} ${number} ${start} ${end} ${outcome}`);
    await sleep(Math.max(0, INTERVAL_MS - Number(end - start) / 1e6));
  }
}

for (let worker = 0; worker < WORKERS; worker++) {
  work(worker);
}
