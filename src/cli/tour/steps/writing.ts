/**
 * Step 3: writes files with `cp -a` and `tar`, then lists, renames, reads and persists them, and
 * compares the UFS with the source.
 */
import { mkdir, readdir } from "node:fs/promises";
import { join } from "node:path";
import { countText, durationText, rateText } from "../../format/output.ts";
import { chooseSample, measureTree } from "../data.ts";
import { expectEqual, type Step, type TourContext } from "../step.ts";
import { StepFailure } from "../run.ts";

const sampleFiles = 400;
/** find(1) formats for name, type, mode, size and link target, without and with the mtime. */
const listing = "%P %y %m %s %l\\n";
const listingWithTimes = "%P %y %m %s %Ts %l\\n";

export const writing: Step = {
  title: "Written, renamed, persisted",
  async run(tour) {
    const { runner, mount, scratch, data, cluster } = tour;
    const sample = join(scratch, "sample");
    await mkdir(sample, { recursive: true });
    const names = await chooseSample(data, sampleFiles);
    await runner.run("cp", ["-a", "--", ...names, sample], { cwd: data });
    const size = await measureTree(sample);
    const writtenMs =
      mount === undefined
        ? await writeByCli(tour, sample)
        : await writeByMount(tour, sample, mount);

    const persisted = await runner.weir(["fs", "persist", "--wait", "/tour/kept"]);
    const below = join(cluster.layout.root, "tour", "kept");
    await runner.run("diff", ["-r", "--no-dereference", sample, below]);
    const writtenBytes = mount === undefined ? size.bytes : 2 * size.bytes;
    return [
      `${countText(size.files)} files by ${mount === undefined ? "weir fs put" : "cp -a and by tar"} (${rateText(writtenBytes, writtenMs)}), renamed, read back: equal`,
      `persisted in ${durationText(persisted.durationMs)}: identical in the under file system`,
    ];
  },
};

async function writeByMount(tour: TourContext, sample: string, mount: string): Promise<number> {
  const { runner } = tour;
  const home = join(mount, "tour");
  await mkdir(join(home, "unpacked"), { recursive: true });
  const copied = await runner.run("cp", ["-a", sample, join(home, "copy")]);
  const unpacked = await runner.run("sh", [
    "-c",
    'tar -C "$1" -cf - . | tar -C "$2" -xf -',
    "tar",
    ...[sample, join(home, "unpacked")],
  ]);
  // Skip timestamps for the tar copy: tar sets the mtime alone, and libfuse 2 ignores such calls.
  const checks = [
    { copy: "copy", format: listingWithTimes },
    { copy: "unpacked", format: listing },
  ];
  for (const { copy, format } of checks) {
    const expected = await sortedListing(tour, sample, format);
    expectSameListing(expected, await sortedListing(tour, join(home, copy), format), copy);
    await runner.run("diff", ["-r", "--no-dereference", sample, join(home, copy)]);
  }
  await runner.run("mv", [join(home, "copy"), join(home, "kept")]);
  expectEqual("names in /tour", (await readdir(home)).sort().join(" "), "kept unpacked");
  await runner.run("diff", ["-r", "--no-dereference", sample, join(home, "kept")]);
  return copied.durationMs + unpacked.durationMs;
}

async function writeByCli(tour: TourContext, sample: string): Promise<number> {
  const { runner, scratch } = tour;
  await runner.weir(["fs", "mkdir", "--parents", "/tour"]);
  const put = await runner.weir(["fs", "put", "--recursive", sample, "/tour/copy"]);
  await runner.weir(["fs", "mv", "/tour/copy", "/tour/kept"]);
  const names = await runner.weirJson<{ name: string }[]>(["fs", "ls", "/tour"]);
  expectEqual("names in /tour", names.map(({ name }) => name).join(" "), "kept");
  const back = join(scratch, "back");
  await runner.weir(["fs", "get", "--recursive", "/tour/kept", back]);
  await runner.run("diff", ["-r", "--no-dereference", sample, back]);
  return put.durationMs;
}

async function sortedListing(
  { runner }: TourContext,
  directory: string,
  format: string,
): Promise<string[]> {
  const { stdout } = await runner.run("find", [directory, "-mindepth", "1", "-printf", format]);
  // Ignore directory sizes, which depend on the file system.
  return stdout
    .split("\n")
    .map((line) => line.replace(/^(.*) d (\d+) \d+ /, "$1 d $2 - "))
    .sort();
}

function expectSameListing(
  expected: readonly string[],
  got: readonly string[],
  copy: string,
): void {
  const place = expected.findIndex((line, index) => line !== got[index]);
  if (place === -1 && expected.length === got.length) return;
  const at = place === -1 ? expected.length : place;
  throw new StepFailure(
    `in ${copy}: "${expected[at] ?? "no more names"}"`,
    `"${got[at] ?? "no more names"}"`,
  );
}
