/** One client of the "data-set" workload. The first adds files and syncs, and the others read. */
import { mkdir, rename, writeFile } from "node:fs/promises";
import { basename, dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { clientStart } from "../client-start.ts";
import { perform } from "../masters-workload.ts";
import { contentOf, type DataSetOutput, filesPerBatch, keyAt, root } from "./operations.ts";

const start = clientStart();
const { client, config, directory, random, isRunning } = start;
const weir = await WeirClient.connect({ config, logger: silentLogger, name: `data-set-${client}` });
const answer = (output: DataSetOutput) => ({ kind: "ok", position: 0, output }) as const;
for (let batches = 1; isRunning(); batches++) {
  if (client === 0) {
    await addBatch(batches - 1);
    await perform(start, { kind: "sync", batches }, async () => {
      const { number, files } = (await weir.dataSets.sync(root)).generation;
      return answer({ generation: number, files });
    });
  } else await perform(start, { kind: "read" }, () => read().then(answer));
  await sleep(random.below(50));
}
await weir.close();

/** A build may still be running after a failed sync, so the directory must appear all at once. */
async function addBatch(batch: number): Promise<void> {
  const keys = Array.from({ length: filesPerBatch }, (_, i) => keyAt(batch * filesPerBatch + i));
  const staging = join(directory, "staging");
  await mkdir(staging);
  for (const key of keys) await writeFile(join(staging, basename(key)), contentOf(key));
  await rename(staging, join(directory, "data", dirname(keys[0]!)));
}

async function read(): Promise<DataSetOutput> {
  const list = await weir.dataSets.fileList(root);
  const seen = { generation: list.generation, files: list.length };
  if (list.length === 0) return seen;
  const any = random.below(list.length);
  const rank = random.below(4) === 0 ? any - (any % filesPerBatch) : any;
  const { path } = await list.at(rank);
  const found = [path, await text(weir.readFile(path))];
  for await (const { name } of weir.list(dirname(path))) found.push(name);
  const isRight =
    found[0] === `${list.directory}/${keyAt(rank)}` &&
    found[1] === contentOf(keyAt(rank)) &&
    found.length === 2 + filesPerBatch;
  const shown = found.map((each) => each.slice(0, 100)).join();
  return isRight ? seen : { ...seen, wrong: `File ${rank} is wrong: ${shown}` };
}
