/**
 * A job recorded with `weir run --trace` may list directories. This module collects their current
 * entries, so that the job sees the same names when it runs again on new inputs.
 */
import { dirname, join, relative } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../rpc/protocol/lineage/jobs.ts";
import { fromText, toText } from "../path-names.ts";
import type { Paths } from "../paths.ts";

/**
 * A placeholder is a directory entry that a job lists but does not read. Their number is limited
 * because all of them are stored in the job's lineage record.
 */
const maxPlaceholders = 5000;

/**
 * Returns the current entries of the directories that a traced job lists, except the job's own
 * files. Returns undefined if the job was not traced.
 * @throws WeirError `InvalidArgument` if there are too many, or an input is no longer among them;
 *   `PermissionDenied` if the job's owner may not list a directory
 */
export async function placeholdersOf(
  paths: Paths,
  { id, job: { mount, code }, inputs, outputs, owner: { isAdmin, ...owner } }: LineageInfo,
): Promise<string[] | undefined> {
  if (mount?.trace === undefined) return undefined;
  const { listed, made } = mount.trace;
  const refusal = (reason: string) =>
    new WeirError(
      "InvalidArgument",
      `Cannot invalidate lineage ${id}: ${reason}; remove its outputs and record it again with weir run --trace`,
    );
  const own = new Set([...made, ...[...inputs, ...outputs].map(({ path }) => toText(path))]);
  for (const { path } of code?.files ?? []) own.add(`/${relative(mount.point, path)}`);
  const unseen = new Set(inputs.map(({ path }) => toText(path)));
  const placeholders: string[] = [];
  // List the directories with the permissions of the job's owner. The owner can read the result,
  // which must not reveal names that they could not list themselves.
  const caller = isAdmin ? "superuser" : owner;
  const options = { deadlineMs: paths.config.client.operationTimeoutMs, idempotent: true };
  for (const directory of listed) {
    const request = { path: fromText(directory), consistency: "linearizable" } as const;
    const found = await paths.masters
      .as(caller)
      .call(masterApi.resolve, { ...request, follow: true }, options);
    for await (const { name, status } of paths.inodes.as(caller).list(found.status.inode)) {
      const path = join(directory, toText(name));
      unseen.delete(path);
      if (own.has(path)) continue;
      if (placeholders.push(status.kind === "directory" ? `${path}/` : path) > maxPlaceholders) {
        throw refusal(
          `the directories that the job lists have more than ${maxPlaceholders} files that are not its inputs`,
        );
      }
    }
  }
  const gone = [...unseen].find((path) => listed.includes(dirname(path)));
  if (gone !== undefined) throw refusal(`its input "${gone}" was moved or deleted`);
  return placeholders;
}
