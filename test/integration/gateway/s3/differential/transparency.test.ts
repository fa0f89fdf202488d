/**
 * Sends the same random requests to a bucket directly and to its twin through Weir. Set
 * `WEIR_S3_SEED` and `WEIR_S3_RUNS` to try other sequences.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { operations } from "../../../../../src/gateway/s3/operations.ts";
import { smallestPartBytes } from "../../../../../src/ufs/object-store/parts.ts";
import { s3KeyOf } from "../../../../support/s3-api.ts";
import { useRealBuckets } from "../real-buckets.ts";
import { likeAws } from "./ceph.ts";
import { comparable, Endpoint, type Outcome, senderOf } from "./endpoint.ts";
import {
  contestedSteps,
  type Input,
  inputs,
  populations,
  type Request,
  steps,
} from "./requests.ts";

const seed = Number(process.env["WEIR_S3_SEED"] ?? 1);
const numRuns = Number(process.env["WEIR_S3_RUNS"] ?? 20);
const reads = ["GetObject", "GetObjectTagging"];

describe("S3 API over a mounted bucket [needs: s3]", () => {
  const parts = useRealBuckets();
  const succeeded = new Set<string>();

  /** Asks the direct bucket, so that the lookup loads nothing into Weir. */
  async function withCurrentEtags(direct: Endpoint, { name, input }: Request): Promise<Request> {
    const resolved = { ...input };
    for (const field of Object.keys(input).filter(
      (each) => each.endsWith("Match") && input[each] === "current",
    )) {
      const object = field.startsWith("CopySource")
        ? { Key: input["CopySource"] }
        : "UploadId" in input
          ? { UploadId: input["UploadId"] }
          : { Key: input["Key"] };
      const [head] = await direct.perform({ name: "HeadObject", input: object });
      resolved[field] = head!["ETag"] ?? '"missing"';
    }
    return { name, input: resolved };
  }

  async function compare(
    population: Input[],
    sequence: (Request | "write-back" | "sync")[],
    { s3, uid } = { s3: parts.weir, uid: 0 },
  ) {
    const { admin, server } = parts;
    const [name, twinName] = await Promise.all([parts.newBucket(), parts.newBucket()]);
    const direct = new Endpoint(likeAws(senderOf(parts.direct)), name);
    const twin = new Endpoint(likeAws(senderOf(parts.direct)), twinName);
    const weir = new Endpoint(senderOf(s3), name);
    const puts = population.map((input) => ({ name: "PutObject", input }));
    await Promise.all(puts.flatMap((put) => [direct.perform(put), twin.perform(put)]));
    const options = { ...server, uid: `${uid}`, gid: `${uid}` };
    await admin.mounts.add(`/${name}`, `s3://${twinName}`, { options });
    try {
      for (const step of sequence) {
        if (step === "write-back") await parts.writtenBack();
        else if (step === "sync") await admin.sync(`/${name}`, { recursive: true });
        else {
          if (step.outside !== undefined) {
            // Otherwise timing would decide whether an earlier upload becomes a conflict copy.
            await parts.writtenBack();
            await Promise.all([direct.perform(step.outside), twin.perform(step.outside)]);
          }
          const request = await withCurrentEtags(direct, step);
          const [actual, expected] = await Promise.all([
            weir.perform(request),
            direct.perform(request),
          ]);
          assertSame({ ...step, ...request }, actual, expected);
          if (actual[0]!.status < 300) succeeded.add(step.name);
          // Only a sync shows new headers on the same bytes, or that an outside deletion has
          // ended a prefix.
          if (step.outside && (actual[0]!.status >= 300 || step.outside.name === "DeleteObject"))
            await admin.sync(`/${name}`, { recursive: true });
        }
      }
      await parts.writtenBack();
      assertSame("objects in Weir", await weir.objects(reads), await direct.objects(reads));
      const expected = await direct.objects([...reads, "GetObjectAcl"]);
      const stored = await twin.objects([...reads, "GetObjectAcl"]);
      for (const [key, [object]] of Object.entries(stored))
        undoWriteback(object!, expected[key]?.[0]);
      assertSame("objects in the bucket", stored, expected);
    } finally {
      await admin.mounts.remove(`/${name}`, { force: true });
      await direct.perform({ name: "DeleteBucket", input: { Bucket: "spare" } });
    }
  }

  it("has a generator for every operation", () => {
    assert.deepEqual(Object.keys(inputs).sort(), operations.map(({ name }) => name).sort());
  });

  it("lists the ETag of an object whose tags were deleted in the bucket", async () => {
    const { admin, direct, weir, server } = parts;
    const Bucket = await parts.newBucket();
    const { ETag } = await direct.putObject({ Bucket, Key: "a", Body: "a", Tagging: "k=v" });
    await direct.deleteObjectTagging({ Bucket, Key: "a" });
    await admin.mounts.add(`/${Bucket}`, `s3://${Bucket}`, { options: { ...server } });
    assert.equal((await weir.listObjectsV2({ Bucket })).Contents![0]!.ETag, ETag);
  });

  it("gives the responses and leaves the objects that the bucket itself would", async () => {
    const sequences = fc.array(steps, { maxLength: 120, size: "max" });
    const property = fc.property(populations, sequences, (population, sequence) =>
      compare(population, sequence),
    );
    await fc.assert(property, {
      seed,
      numRuns,
      plugins: [fc.unbiased()],
      // Shrinking takes minutes, because every attempt needs new buckets.
      endOnFailure: process.env["WEIR_S3_SHRINK"] === undefined,
    });
    if (seed === 1 && numRuns >= 20)
      assert.deepEqual([...succeeded].sort(), Object.keys(inputs).sort());
  }).timeout(numRuns * 60_000);

  it("does so for an ordinary user, beside another writer", async () => {
    const uid = 3001;
    const s3 = parts.connect(parts.gateway.s3Url, await s3KeyOf(parts.cluster, { uid }));
    // Only the superuser may write to the root directory.
    const allowed = steps.filter(
      (step) => typeof step === "string" || !step.name.includes("Bucket"),
    );
    const sequences = fc.array(fc.oneof(allowed, allowed, contestedSteps), {
      minLength: 30,
      maxLength: 30,
    });
    await fc.assert(
      fc.property(populations, sequences, (population, sequence) =>
        compare(population, sequence, { s3, uid }),
      ),
      { seed, numRuns: Math.ceil(numRuns / 4), plugins: [fc.unbiased()], endOnFailure: true },
    );
  }).timeout(numRuns * 60_000);

  it("does so for an upload of several parts over a public object", async () => {
    const Key = "a/1";
    const part = (PartNumber: number, Body: string) => ({
      name: "UploadPart",
      input: { UploadId: 0, PartNumber, Body },
    });
    await compare(
      [{ Key, Body: "old", ACL: "public-read", ContentEncoding: "gzip", Tagging: "old=1" }],
      [
        {
          name: "CreateMultipartUpload",
          input: { Key, ContentType: "text/plain", Metadata: { one: "1" }, Expires: new Date(0) },
        },
        // Write-back needs several parts too.
        part(1, "x".repeat(smallestPartBytes)),
        part(2, "end"),
        { name: "CompleteMultipartUpload", input: { UploadId: 0 } },
        {
          name: "PutObjectTagging",
          input: { Key, Tagging: { TagSet: [{ Key: "k", Value: "v" }] } },
        },
        { name: "GetObject", input: { Key, Range: "bytes=-5" } },
      ],
    );
  }).timeout(120_000);
});

function assertSame<T>(subject: Request | string, actual: T, expected: T): void {
  assert.deepEqual(
    comparable({ subject, result: actual }),
    comparable({ subject, result: expected }),
  );
}

/** Write-back adds a file's attributes and digest to its metadata, and joins the parts of a conditional write. */
function undoWriteback(stored: Outcome, expected: Outcome | undefined): void {
  stored["Metadata"] = comparable(stored["Metadata"], [
    "weir-mode",
    "weir-uid",
    "weir-gid",
    "weir-mtime",
    "weir-digest",
  ]);
  if (String(expected?.["ETag"]).includes("-")) stored["ETag"] = expected!["ETag"];
}
