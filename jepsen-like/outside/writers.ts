/**
 * Direct access to a UFS, past Weir. An outside write appends atomically, so it destroys nothing.
 *
 * Where the UFS enforces no condition, Weir compares and then acts, and may lose a write that falls
 * in between. A paused worker can hold that window open for any time, so it is observed, not timed.
 */
import { mkdir, open, readdir, readFile, stat } from "node:fs/promises";
import { dirname, join, relative } from "node:path";
import {
  GetObjectCommand,
  NoSuchKey,
  paginateListObjectsV2,
  PutObjectCommand,
} from "@aws-sdk/client-s3";
import { temporaryPrefix } from "../../src/lib/reserved-names.ts";
import { httpStatusOf } from "../../src/ufs/errors.ts";
import { replacedPrefix } from "../../src/ufs/paths.ts";
import { fingerprintOf } from "../../src/ufs/object-store/responses.ts";
import type { Bucket } from "../cluster/bucket.ts";
import type { OutsideOutput } from "./operations.ts";

export interface OutsideWriter {
  /** Appends to a file or creates it. Returns a function that gives the outcome after the run. */
  append(path: string, text: string): Promise<() => OutsideOutput["kind"]>;
  /** Yields the path and content of every file that is not one of Weir's hidden ones. */
  files(): AsyncIterable<readonly [path: string, text: string]>;
}

/**
 * An upload compares and renames while its temporary file exists. If there is none after our write,
 * and the name still leads to the file that we wrote, every later comparison sees our write.
 */
export function localWriter(root: string): OutsideWriter {
  const isUpload = (name: string) =>
    name.startsWith(temporaryPrefix) && !name.startsWith(replacedPrefix);
  return {
    async append(path, text) {
      const host = join(root, path);
      await mkdir(dirname(host), { recursive: true });
      const handle = await open(host, "a");
      try {
        await handle.write(text);
        const isUploading = (await readdir(dirname(host))).some(isUpload);
        const named = await stat(host).catch(() => undefined);
        const isReplaced = named?.ino !== (await handle.stat()).ino;
        return () => (isUploading || isReplaced ? "inWindow" : "done");
      } finally {
        await handle.close();
      }
    },
    async *files() {
      for (const entry of await readdir(root, { recursive: true, withFileTypes: true })) {
        const path = relative(root, join(entry.parentPath, entry.name));
        if (entry.isFile() && !path.includes(temporaryPrefix))
          yield [path, await readFile(join(root, path), "latin1")];
      }
    },
  };
}

/** A copy or delete by Weir. The test server ignores their conditions, unlike those of uploads. */
interface Unenforced {
  /** The etag that Weir had compared, or "*" for absence. */
  readonly condition: string;
  readonly timing: { answeredNs?: bigint };
}

/**
 * A write is in the window only if Weir sent a copy or delete that was not answered before the
 * write, with a condition that a stricter server would have refused. Uploads excuse nothing, and
 * neither do requests without a condition.
 */
export function bucketWriter({ name: Bucket, direct, tap, read }: Bucket): OutsideWriter {
  const unenforced = watchUnenforced(tap);
  /** By key: the etags of our writes, in order. */
  const written = new Map<string, string[]>();
  return {
    async append(Key, text) {
      const old = await direct
        .send(new GetObjectCommand({ Bucket, Key }))
        .catch((error: unknown) => {
          if (error instanceof NoSuchKey) return undefined;
          throw error;
        });
      const Body = ((await old?.Body?.transformToString()) ?? "") + text;
      const condition = old ? { IfMatch: fingerprintOf(old.ETag!) } : { IfNoneMatch: "*" };
      const calledNs = process.hrtime.bigint();
      const etags = written.get(Key) ?? [];
      written.set(Key, etags);
      try {
        const { ETag } = await direct.send(
          new PutObjectCommand({ Bucket, Key, Body, ...condition }),
        );
        etags.push(fingerprintOf(ETag!));
      } catch (error) {
        if ([404, 409, 412].includes(httpStatusOf(error) ?? 0)) return () => "refused";
        throw error;
      }
      const index = etags.length - 1;
      const isBlind = ({ condition: compared, timing }: Unenforced) =>
        (timing.answeredNs ?? calledNs) >= calledNs && !etags.includes(compared, index);
      return () => (unenforced.get(Key)?.some(isBlind) === true ? "inWindow" : "done");
    },
    async *files() {
      for await (const { Contents = [] } of paginateListObjectsV2({ client: direct }, { Bucket })) {
        for (const { Key = "" } of Contents) {
          if (Key.endsWith("/") || Key.includes(temporaryPrefix)) continue;
          yield [Key, Buffer.from((await read(Key)) ?? []).toString("latin1")];
        }
      }
    },
  };
}

function watchUnenforced(tap: Bucket["tap"]): ReadonlyMap<string, readonly Unenforced[]> {
  const byKey = new Map<string, Unenforced[]>();
  tap.onForward = ({ method, path, copiedFrom, headers }, body, onward) => {
    const timing: Unenforced["timing"] = {};
    onward.once("response", (answer) =>
      answer.once("end", () => (timing.answeredNs = process.hrtime.bigint())),
    );
    const note = (key: string, etag: string | undefined) => {
      if (etag !== undefined)
        byKey.set(key, [...(byKey.get(key) ?? []), { condition: fingerprintOf(etag), timing }]);
    };
    if (method === "DELETE" || copiedFrom !== undefined) {
      note(path.split("/").slice(2).join("/"), headers["if-match"] ?? headers["if-none-match"]);
    } else if (method === "POST") {
      let xml = "";
      body.on("data", (chunk: Buffer) => (xml += chunk.toString()));
      body.once("end", () => {
        for (const [, key, etag] of xml.matchAll(/<Key>([^<]*)<\/Key><ETag>([^<]*)</g))
          note(key!, etag);
      });
    }
  };
  return byKey;
}
