// Migrates and inserts rows with knex.
"use strict";

const console = require("node:console");
const { env } = require("node:process");
const { setTimeout: sleep } = require("node:timers/promises");

// By default, knex logs to stdout, which is for the acknowledged rows.
const log = { warn: console.error, error: console.error };
const knex = require("knex")({ client: "pg", connection: env.TARGET, log });

const migrationSource = {
  getMigrations: async () => ["create_rows"],
  getMigrationName: (name) => name,
  getMigration: async () => ({
    up: ({ schema }) => schema.createTable("knex_rows", (table) => table.text("token")),
    down: ({ schema }) => schema.dropTable("knex_rows"),
  }),
};

async function main() {
  await knex.migrate.latest({ migrationSource });
  for (let number = 0; ; number++) {
    const token = `knex-${number}`;
    try {
      await knex.transaction((transaction) => transaction("knex_rows").insert({ token }));
      console.log(token);
    } catch (error) {
      console.error(`${error}`);
    }
    await sleep(200);
  }
}

main();
