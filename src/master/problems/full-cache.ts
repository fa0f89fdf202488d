/** Reports the pins and minimum replica counts whose data does not fit in the cache. */
import { bytesText } from "../../lib/bytes-text.ts";
import { maxExamples, newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Replicator, UnderReplicatedFile } from "../replication/replicator.ts";
import { sharesIn } from "../state/core/path-policies.ts";
import { pathOf } from "../state/core/queries.ts";

type Waiting = NonNullable<UnderReplicatedFile["waiting"]>;

export function findFullCache({
  reader,
  replicas,
}: {
  readonly reader: PointReader;
  readonly replicas: Pick<Replicator, "underReplicated" | "isListIncomplete">;
}): Problem[] {
  const files = replicas.underReplicated.flatMap(({ waiting }) => waiting ?? []);
  const missingText = (some: readonly Waiting[]) => {
    const bytes = some.flatMap(({ lacks }) => lacks).reduce((sum, each) => sum + each.bytes, 0);
    return `${replicas.isListIncomplete ? "at least " : ""}${bytesText(bytes)}`;
  };
  return [...Map.groupBy(files, ({ policy }) => policy)].map(([policy, all]) => {
    const ids = new Set(all.flatMap(({ lacks }) => lacks.map(({ worker }) => worker)));
    const named = [...ids].sort((a, b) => a - b).slice(0, maxExamples);
    const more = ids.size > named.length ? ` and ${ids.size - named.length} more` : "";
    const workers =
      ids.size === 1 ? `worker ${named[0]} has` : `workers ${named.join(", ")}${more} have`;
    const subject = policy === "pin" ? "Pinned files" : "Minimum replicas";
    const roots = [...Map.groupBy(all, ({ setOn }) => setOn)].slice(0, maxExamples);
    const shares =
      sharesIn(reader).length === 0
        ? ""
        : ", and weir fs shares whether a share's limit is the cause";
    return newProblem({
      kind: "fullCache",
      count: all.length,
      message: `${subject} do not fit in the cache: ${workers} no space for ${missingText(all)} more`,
      hint: `Run weir policy clear PATH ${policy}, or add cache space; loading then resumes. weir fs df shows what fills the cache${shares}`,
      examples: roots.map(([inode, some]) => ({
        path: pathOf(reader, inode) ?? "(removed)",
        detail: `${missingText(some)} not loaded`,
      })),
    });
  });
}
