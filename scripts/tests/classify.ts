/**
 * Assigns every test to one suite.
 *
 * Tests on a cluster are classified by their subject, which the path gives. They share that cluster
 * with the rest of their file, and their tags only say what to install. Every other test is
 * classified by its own tags, so one file can have tests in several suites.
 */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { needsOf } from "./needs.ts";

/** Suites by prefixes of paths below `test/`. The first match wins. */
const subjects: Readonly<Record<string, readonly string[]>> = {
  smoke: [
    "integration/security/intruder.",
    "integration/namespace/metadata.",
    "integration/fuse/quota-mount.",
    "integration/lineage/lost-output.",
    "integration/ufs/writeback-timing.",
  ],
  writeback: [
    "ecosystem/stores/ceph-writeback.",
    "ecosystem/stores/minio-writeback.",
    "ecosystem/stores/minio-refusals.",
    "ecosystem/stores/minio-requests.",
    "ecosystem/stores/minio-sequences.",
    "integration/ufs/conflicts.",
    "integration/ufs/refused-metadata.",
    "integration/ufs/sync.",
    "integration/fuse/bucket-attributes.",
  ],
  counts: [
    "integration/cluster/idle.",
    "integration/fuse/leased-reads.",
    "integration/fuse/small-writes.",
    "integration/reads/shares/small.",
    "integration/ufs/writeback-batches.",
  ],
  "long-counts": [
    "integration/reads/counts/",
    "integration/reads/data-set-counts.",
    "integration/reads/shares/full-size.",
    "integration/fuse/workday-counts.",
  ],
  access: [
    "integration/security/permissions/",
    "integration/security/block-tokens.",
    "integration/security/host.",
    "integration/security/intruder-joining.",
    "integration/security/invalidation.",
    "integration/security/provisioned-volumes.",
    "integration/security/removed-bytes.",
    "integration/security/tokens.",
    "integration/security/visibility.",
    "integration/namespace/users.",
  ],
  // Any edit of a source can misplace a planted bug, so `npm test` checks them.
  unit: ["scripts/mutants."],
  components: ["lib/proxy/clients.", "scripts/plan.", "scripts/selection."],
  "large-data-set": ["integration/reads/large-data-set.", "integration/cluster/idle-large-cache."],
  monitoring: ["integration/cluster/visible-faults.", "integration/monitoring/prometheus."],
  engines: ["integration/lineage/engine."],
  programs: ["integration/fuse/programs.", "integration/cli/completion."],
  mount: ["integration/fuse/", "integration/cli/mount-paths."],
  api: ["integration/gateway/", "gateway/schemathesis/"],
  cluster: ["integration/"],
  browser: ["docs/site."],
  python: ["python/"],
  releases: ["releases/"],
  "scale-out": ["scale-out/"],
  versions: ["versions/"],
  tooling: ["scripts/"],
  scenarios: ["scenarios/"],
};

const suitesByTags = [
  "engines",
  "browser",
  "mount",
  "api",
  "writeback",
  "stores",
  "components",
  "properties",
  "unit",
];
const startsGateway = /(support\/gateway|admin-api|s3-cluster)\.ts/;
const startsServers = /support\/(local-cluster|servers\/nats-server|block-connection)\.ts/;
const texts = new Map<string, string>();

/** Returns the files that can have tests of one of these suites, sorted. */
export function testFilesOf(suites: readonly string[]): string[] {
  const needsTags = suites.some((name) => suitesByTags.includes(name));
  return readdirSync("test", { recursive: true, encoding: "utf8" })
    .map((file) => join("test", file))
    .filter((file) => {
      if (!file.endsWith(".test.ts")) return false;
      const subject = subjectOf(file);
      return subject === undefined ? needsTags : suites.includes(subject);
    })
    .sort();
}

/** Returns the suite of the test with this full title, in a file relative to the repository. */
export function suiteOf({ file, title }: { file: string; title: string }): string {
  const subject = subjectOf(file);
  if (subject !== undefined) return subject;
  const needs = needsOf(title);
  if (needs.includes("slurm") || needs.includes("dask")) return "engines";
  if (needs.includes("browser")) return "browser";
  if (needs.includes("fuse")) return "mount";
  if (needs.includes("s3") && file.startsWith("test/ufs/")) return "stores";
  const text = texts.get(file) ?? readFileSync(file, "utf8");
  texts.set(file, text);
  if (file.startsWith("test/gateway/") && startsGateway.test(text)) return "api";
  if (needs.length > 0 || startsServers.test(text)) {
    return file.includes("/writeback/") ? "writeback" : "components";
  }
  return title.includes("[slow]") ? "properties" : "unit";
}

function subjectOf(file: string): string | undefined {
  if (file.endsWith(".sim.test.ts")) return "simulation";
  for (const [suite, prefixes] of Object.entries(subjects)) {
    if (prefixes.some((prefix) => file.startsWith(`test/${prefix}`))) return suite;
  }
  return /^test\/ecosystem\/([^/]+)\//.exec(file)?.[1];
}
