import assert from "node:assert/strict";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { BulkLoader } from "../../../src/master/replication/bulk-loader.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { sourceOf } from "../../../src/master/state/core/file-states.ts";

describe("Prefetching a file whose attributes are not loaded", () => {
  const { signal } = new AbortController();
  const load = { caller: "superuser", signal, isPrefetch: true } as const;
  let fixture: LeaderFixture;

  afterEach(() => fixture.end());

  function listed(uri: string) {
    fixture = new LeaderFixture();
    const { machine, dispatcher, propose, caches } = fixture;
    const worker = fixture.worker("owner", () => assert.fail("expected no task"));
    machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "m",
      uri,
      readOnly: true,
      options: {},
    });
    machine.done(
      pageOf(machine.at("/m").id, [entryOf("f", { size: 10, attributesPending: true })]),
    );
    const [promotable, lookedUp]: [InodeId[], InodeId[]] = [[], []];
    const loader = new BulkLoader({
      ...caches,
      clock: fixture.clock,
      reader: machine.state,
      dispatcher,
      propose,
      layouts: { objectOf: () => undefined },
      loadAttributes: async (inodes) => void lookedUp.push(...inodes),
      shareLoad: (inodes, work) => {
        promotable.push(...inodes);
        return work.load();
      },
      targets: () => [{ id: worker }],
    });
    return { loader, worker, file: machine.at("/m/f"), promotable, lookedUp };
  }

  for (const [uri, bringsAttributes] of [
    ["s3://bucket", true],
    ["gs://bucket", false],
  ] as const) {
    it(`gets them ${bringsAttributes ? "with" : "before"} the content from ${uri}`, async () => {
      const { loader, file, promotable, lookedUp } = listed(uri);
      await loader.load([file], load);
      assert.equal(promotable.includes(file.id), bringsAttributes);
      assert.equal(lookedUp.includes(file.id), !bringsAttributes);
    });

    it(`can tell that it is already cached from ${uri}`, async () => {
      const { loader, worker, file } = listed(uri);
      fixture.cached.put(
        worker,
        { inode: file.id, writeId: sourceOf(file)!.writeId },
        { from: 0, to: 10 },
      );
      assert.deepEqual(await loader.uncached([file.id], load, { isExact: bringsAttributes }), []);
    });
  }
});
