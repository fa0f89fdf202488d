import assert from "node:assert/strict";
import { Profile, summaryText } from "../../../src/cli/fuse-mounts/profile.ts";

describe("a mount's profile", () => {
  const times = { ms: 10, masterMs: 2, workerMs: 3, ufsMs: 4, lockMs: 0.5 };
  const call = { time: "", operation: "read", size: 0, result: "ok", ...times };

  it("groups paths by depth, and shows the most expensive", () => {
    const profile = new Profile({ top: 1, depth: 2 });
    profile.add({ ...call, path: "/a/c" });
    profile.add({ ...call, path: "/a/b/1" });
    profile.add({ ...call, path: "/a/b/2", result: "EIO" });
    profile.add({ lostLines: 7 });
    const text = summaryText(profile.summary("total"));
    assert.match(text, /: 3 calls, and 7 that were not recorded\n/);
    assert.match(text, /LOCKS +PATH\n +2 +1 +20 +1 +4 +6 +8 +1 +\/a\/b\n\n$/);
  });

  it("says that it cannot measure the reads of files that were opened with passthrough", () => {
    const profile = new Profile({ top: 1 });
    profile.add({ ...call, operation: "open", isPassthrough: true });
    assert.match(summaryText(profile.summary("total")), /Not measured: .* 1 open with passthrough/);
  });

  it("says how much of the time for the UFS a rate limit may explain", () => {
    const profile = new Profile({ top: 1 });
    profile.add(call);
    assert.doesNotMatch(summaryText(profile.summary("total")), /Rate limit/);
    profile.add({ ...call, isThrottled: true });
    assert.match(summaryText(profile.summary("total")), /Rate limit: up to 4 ms of the UFS time/);
  });

  it("keeps a bounded number of paths, and still finds one that becomes expensive late", () => {
    const profile = new Profile({ top: Infinity });
    for (let i = 0; i < 45_000; i++) {
      profile.add({ ...call, path: i >= 25_000 && i % 100 === 0 ? "/hot" : `/${i}` });
    }
    const { all, paths } = profile.summary("total");
    assert.ok(paths.length <= 20_000);
    assert.deepEqual([all.count, paths[0]!.name, paths[0]!.count], [45_000, "/hot", 200]);
  });

  it("sends no control characters of a name to the terminal", () => {
    const profile = new Profile({ top: 1 });
    profile.add({ ...call, path: "/\u001b[2J", process: "a\nb[1]" });
    assert.match(summaryText(profile.summary("total")), /\$'a\\nb\[1\]'.*\$'\/\\033\[2J'/s);
  });
});
