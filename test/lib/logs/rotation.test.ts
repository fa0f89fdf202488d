import assert from "node:assert/strict";
import * as fs from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { RotatedLog } from "../../../src/lib/logs/rotation.ts";

describe("the rotation of a process's log", () => {
  let directory: string;
  let descriptor: number;
  let log: RotatedLog;
  const contents = () =>
    fs
      .readdirSync(directory)
      .sort()
      .map((name) => `${name}=${fs.readFileSync(join(directory, name), "utf8")}`);

  beforeEach(() => {
    directory = fs.mkdtempSync(join(tmpdir(), "weir-rotation-"));
    descriptor = fs.openSync(join(directory, "a.log"), "a", 0o600);
    log = new RotatedLog(join(directory, "a.log"), { fileBytes: 4, rotatedFiles: 2 });
  });
  afterEach(() => {
    fs.closeSync(descriptor);
    fs.rmSync(directory, { recursive: true });
  });

  it("keeps the newest files private, while the writer keeps its descriptor", async () => {
    for (const text of ["1111", "2222", "3333", "4"]) {
      fs.writeSync(descriptor, text);
      await log.check();
    }
    assert.deepEqual(contents(), ["a.log=4", "a.log.1=3333", "a.log.2=2222"]);
    assert.equal(fs.statSync(join(directory, "a.log.1")).mode & 0o777, 0o600);
  });

  it("empties a log that cannot be copied, and says so", async () => {
    fs.mkdirSync(join(directory, "a.log.0"));
    fs.writeSync(descriptor, "1111");
    await log.check();
    fs.rmdirSync(join(directory, "a.log.0"));
    assert.match(contents().join(), /^a.log=Earlier lines were dropped: .*\n$/);
  });

  it("tolerates a removed log", async () => {
    fs.rmSync(join(directory, "a.log"));
    await log.check();
    assert.deepEqual(contents(), []);
  });
});
