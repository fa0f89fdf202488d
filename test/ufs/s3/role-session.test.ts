import assert from "node:assert/strict";
import { bucketOptionsOf } from "../../../src/ufs/s3/options.ts";
import { RoleSession } from "../../../src/ufs/s3/role-session.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

const roleArn = "arn:aws:iam::111122223333:role/photos";
const minuteMs = 60_000;

describe("A role's session", () => {
  let clock: ManualClock;
  let session: RoleSession;
  let callCount: number;
  let sts: () => Promise<void>;
  /** The time until the stated expiry, by the worker's clock. */
  let grantedMs: number;

  beforeEach(() => {
    clock = new ManualClock();
    [callCount, sts, grantedMs] = [0, () => Promise.resolve(), 60 * minuteMs];
    const assume = async () => {
      const accessKeyId = `key-${++callCount}`;
      await sts();
      return { accessKeyId, secretAccessKey: "", expiration: new Date(clock.wallMs() + grantedMs) };
    };
    session = new RoleSession(bucketOptionsOf({ roleArn }, "s3://b").role!, assume, clock);
  });

  async function keyAfter(minutes: number, isDenied = false): Promise<string> {
    clock.advance(minutes * minuteMs);
    const { accessKeyId } = await session.credentials({ isDenied });
    await turn();
    return accessKeyId;
  }

  it("is renewed shortly before its end, and only if it is used", async () => {
    const keys = [];
    for (const minutes of [0, 49, 2, 0, 600]) keys.push(await keyAfter(minutes));
    assert.deepEqual(keys, ["key-1", "key-1", "key-1", "key-2", "key-3"]);
    assert.equal(clock.waiting, 0);
  });

  it("serves requests while STS fails, and calls it again only after a pause", async () => {
    await keyAfter(0);
    sts = () => Promise.reject(Object.assign(new Error("refused"), { code: "ECONNREFUSED" }));
    for (const minutes of [55, 0, 0, 1, 0]) assert.equal(await keyAfter(minutes), "key-1");
    for (const minutes of [4, 0, 0])
      await assert.rejects(keyAfter(minutes), { code: "Unavailable", message: /role\/photos/ });
    assert.equal(callCount, 4);
    sts = () => Promise.resolve();
    assert.equal(await keyAfter(0.1), "key-5");
  });

  it("names the role if STS is silent, and uses its late answer", async () => {
    let answer!: () => void;
    sts = () => new Promise((resolve) => (answer = resolve));
    const waiting = session.credentials();
    clock.advance(5000);
    await assert.rejects(waiting, { code: "Unavailable", message: /role\/photos.*stsRegion/ });
    answer();
    assert.equal(await keyAfter(0), "key-1");
  });

  it("is replaced once a minute at most for denied requests", async () => {
    await keyAfter(0);
    const keys = [];
    for (const minutes of [0, 0, 0.9, 0.1]) keys.push(await keyAfter(minutes, true));
    assert.deepEqual(keys, ["key-2", "key-2", "key-2", "key-3"]);
  });

  for (const hours of [-3, 3]) {
    it(`lasts an hour on a worker whose clock is off by ${hours} hours`, async () => {
      grantedMs -= hours * 60 * minuteMs;
      const keys = [await keyAfter(0), await keyAfter(45), await keyAfter(15)];
      assert.deepEqual(keys, ["key-1", "key-1", "key-2"]);
    });
  }

  it("ends early if the server grants less time", async () => {
    grantedMs = 15 * minuteMs;
    assert.deepEqual([await keyAfter(0), await keyAfter(15)], ["key-1", "key-2"]);
  });
});

describe("The options of a role", () => {
  it("are refused with the name of the wrong one", () => {
    for (const [options, message] of [
      [{ roleArn: "" }, /roleArn is "", expected an ARN/],
      [{ roleArn: "photos" }, /roleArn is "photos", expected an ARN/],
      [{ externalId: "id" }, /externalId is set, expected roleArn/],
      [{ stsEndpoint: "https://sts.corp" }, /stsEndpoint is set, expected roleArn/],
      [{ roleArn, externalId: "not shown" }, /externalId is invalid/],
      [{ roleArn, roleDurationSeconds: "1h" }, /roleDurationSeconds is "1h"/],
      [{ roleArn, stsEndpoint: "sts.corp" }, /stsEndpoint is "sts.corp", expected a URL/],
      [{ roleArn, anonymous: "true" }, /expected no anonymous=true/],
      [{ roleArn, stsRegion: "example.com/" }, /stsRegion is/],
      [{ roleArn, stsRegion: "s3" }, /expected a region of AWS/],
      [{ roleArn, stsRegion: "eu-west-1", region: "s3-us-west-2" }, /expected a region of AWS/],
    ] as const) {
      assert.throws(() => bucketOptionsOf(options, "s3://b"), { code: "InvalidArgument", message });
    }
    bucketOptionsOf({ roleArn, endpoint: "http://ceph:7480", region: "default" }, "s3://b");
  });
});
