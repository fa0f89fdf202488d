/**
 * Follows the pages that need no cloud, from `npm start` to `weir destroy`. They build on each
 * other, as they do for a reader.
 */
import assert from "node:assert/strict";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { codeBlocks } from "../../support/page-commands.ts";
import { serveDirectory, type StaticServer } from "../../support/servers/static-server.ts";
import { runScript } from "../guide-shell.ts";
import { copyClone, Reader } from "./reader.ts";

describe("The manual on one machine [needs: fuse] [needs: programs]", function () {
  this.timeout(400_000);
  let reader: Reader;
  let web: StaticServer;

  before(async () => {
    runScript("build.sh");
    reader = new Reader();
    await copyClone(reader);
    for (const path of ["data/hello.txt", "data/a.jpg", "models/weights", "papers/a.txt"]) {
      reader.write(`srv/${path}`, "# Title\n");
    }
    reader.write("srv/data/b.parquet", "0123456789");
    await reader.run("mkdir srv/hot srv/cold mnt-weir");
    web = await serveDirectory(join(reader.shell.directory, "srv"));
    const start = reader.code("getting-started.md", "Start a cluster").trim();
    assert.match(await reader.run(`${start} -- --detach --ports auto`), /all 4 steps passed/);
    reader.standIns.set("http://127.0.0.1:19999", await reader.gatewayUrl());
    reader.standIns.set("https://example.com/", web.url);
  });

  after(async () => {
    await reader?.close();
    await web?.close();
  });

  it("writes files, and mounts a directory", async () => {
    await reader.follow("guides/mounts.md", "");
    const output = await reader.follow("getting-started.md");
    assert.equal(output.match(/^hello$/gm)?.length, 2);
    assert.match(output, / b\.parquet$/m);
    await reader.follow("durability.md");
    assert.equal(await reader.run("cat .weir/root/score"), "0.93\n");
    await reader.follow("guides/cli.md");
  });

  it("syncs a mount, and mounts a union and a web server", async () => {
    reader.write("srv/data/outside", "new");
    await reader.follow("guides/mounts.md");
    await reader.follow("guides/mounts.md", "Web servers");
    const output = await reader.run("cat mnt/data/outside mnt/papers/a.txt; ls -A mnt/all");
    assert.equal(output, "new# Title\n");
  });

  it("caches it", async () => {
    assert.match(await reader.follow("guides/caching.md"), /hello\.txt/);
  });

  it("adds a FUSE mount, and finds its bottleneck [needs: root]", async () => {
    assert.match(await reader.follow("guides/fuse.md"), /mnt-weir/);
    assert.equal(await reader.run("ls mnt-weir"), "");
    await reader.run(`
      weir fuse mount mnt-weir
      weir fs mount /models "file://$PWD/srv/models"
      weir fs mkdir /archive`);
    assert.match(await reader.follow("guides/tuning.md"), /HIT/);
    await reader.run("weir fuse unmount mnt-weir");
    await assert.rejects(reader.run("touch mnt/models/new"), /Read-only/);
  });

  it("undoes a deletion", async () => {
    await reader.follow("guides/trash.md");
    assert.equal(await reader.run("ls mnt/projects/raw"), "2025\n");
  });

  it("runs jobs, and returns to a pipeline's earlier result", async () => {
    assert.match(await reader.follow("guides/lineage.md"), /^apple\npear\npear$/m);
    await reader.follow("guides/pipelines.md");
    assert.equal(await reader.run("weir fs cat /chosen"), "pear\n");
  });

  it("uses the REST API, and gets a key for the S3 API", async () => {
    const page = "guides/rest-api.md";
    await reader.follow("guides/rest-api.md");
    assert.match(await reader.run("weir fs cat /n"), /^1\n[^]*9\n$/);
    reader.write("read.json", codeBlocks(page, "Reading many files", "json")[0]!);
    const frames = await reader.run(`
      curl -sSf -H "Authorization: Bearer $(cat .weir/owner-token)" --json @read.json \\
        ${await reader.gatewayUrl()}/api/v1/files/read`);
    assert.equal(frames, "\0\0\0\0\x08# Title\n\0\0\0\0\x0823456789");
    const object = await reader.run(`${reader.code("guides/s3-api.md", "")}
      curl -sSf --aws-sigv4 aws:amz:us-east-1:s3 -u "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \\
        -H x-amz-content-sha256:UNSIGNED-PAYLOAD "$AWS_ENDPOINT_URL/data/a.jpg"`);
    assert.equal(object, "# Title\n");
  });

  it("uses the SDK", async () => {
    reader.write("example.mjs", reader.code("guides/sdk.md", "Example"));
    assert.match(await reader.run("node example.mjs"), /^words 11\npear\napple\npear\n$/m);
    reader.write(
      "many.mts",
      `import { connect } from "weir";
      const weir = await connect();
      ${reader.code("guides/sdk.md", "Reading many files")}
      await weir.close();`,
    );
    assert.equal(await reader.run("node many.mts"), "/data/a.jpg 8\n/data/b.parquet 8\n");
  });

  it("adds users", async () => {
    await reader.follow("operations/users.md", "Add a user");
    const output = await reader.run(`
      mkdir ~/downloads; mv bob/weir.yaml ~/downloads; cd ~/downloads
      ${reader.code("operations/users.md", "Add a user (2)")}
      rm weir.yaml; echo mine >note; weir fs put note /bob/note >&2; weir fs cat /bob/note`);
    assert.match(output, /^bob: role user[^]*\nmine\n$/);
    assert.match(await reader.follow("operations/users.md"), /^ann +read-only/m);
  });

  it("keeps its files through a change of settings, and leaves mounted storage at the end", async () => {
    await reader.run("weir stop");
    const [settings] = codeBlocks("getting-started.md", "Change settings");
    reader.write("weir.yaml", reader.localize(settings!));
    await reader.start();
    assert.equal(
      await reader.run("cat mnt/hello.txt; ls scratch/weir"),
      "hello\nworker-1\nworker-2\n",
    );
    await reader.follow("install.md", "1. Write everything back");
    await reader.run(`exec <<<yes\n${reader.code("getting-started.md", "Stop and clean up")}`);
    assert.equal(existsSync(join(reader.shell.directory, ".weir")), false);
    assert.equal(await reader.run("cat srv/data/hello.txt"), "# Title\n");
  });
});
