/** A DuckDB query that reads one column of a Parquet file. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { promisify } from "node:util";
import { type DataSet, keyOf } from "../../test/support/servers/synthetic-bucket.ts";
import { tool } from "./systems.ts";

const run = promisify(execFile);
const rows = 3_000_000;
const columns = 12;

export interface ParquetQuery {
  readonly summary: string;
  readonly set: DataSet;
  /** The size of the column. */
  readonly bytes: number;
  /** Runs the query on the bucket at `root`, checks its result, and returns its duration. */
  secondsAt(root: string): Promise<number>;
}

export async function prepareQuery(directory: string): Promise<ParquetQuery> {
  const local = join(directory, "table.parquet");
  const values = Array.from({ length: columns }, (_, i) => `hash(range, ${i}) AS c${i}`).join();
  await duckDb(`COPY (SELECT ${values} FROM range(${rows})) TO '${local}'`);
  const query = (path: string) => `SELECT sum(c5) FROM read_parquet('${path}')`;
  const [expected] = await duckDb(query(local));
  const content = await readFile(local);
  const set = { files: 1, perDirectory: 1, fileBytes: content.length, content };
  const secondsAt = async (root: string) => {
    const path = `${root}/${keyOf(set, 0)}`;
    const setup = ["LOAD httpfs", "SET threads = 8", ".timer on"];
    const [sum, timing] = await duckDb(...setup, query(path));
    assert.equal(sum, expected);
    // Drop the file from the kernel's page cache, which would serve the next pass.
    if (path.startsWith("/")) await run("dd", [`if=${path}`, "iflag=nocache", "count=0"]);
    return Number(/real ([\d.]+)/.exec(timing!)![1]);
  };
  const summary = `DuckDB sums 1 of ${columns} columns of ${Math.round(content.length / 1e6)} MB`;
  return { summary, set, bytes: content.length / columns, secondsAt };
}

async function duckDb(...commands: string[]): Promise<string[]> {
  // conda-forge builds httpfs itself, so it lacks DuckDB's signature.
  const flags = ["-unsigned", "-bail", "-csv", "-noheader"];
  const { stdout } = await run(tool("duckdb"), [...flags, ...commands.flatMap((c) => ["-c", c])]);
  return stdout.split("\n");
}
