/**
 * Lists the roles that may use each RPC method of a master. Adding a method without listing it here
 * is a compile error. The roles of commands are in state/command-table.ts. Handlers and the state
 * machine check file permissions after this role check.
 */
import type { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Principal } from "../../security/principal.ts";

export type Roles = readonly Principal["role"][];

export const admins: Roles = ["admin"];
const workers: Roles = ["worker"];
const adminsAndWorkers: Roles = ["admin", "worker"];
/**
 * Roles for policy and job operations. Mounts and gateways are excluded: they may claim any uid, so
 * root on such a host could otherwise set quotas or run jobs as any user.
 */
export const users: Roles = ["admin", "user"];
const viewers: Roles = [...users, "read-only"];
export const writers: Roles = [...users, "mount", "gateway"];
export const readers: Roles = [...writers, "read-only"];
const readersAndWorkers: Roles = [...readers, "worker"];
const members: Roles = [...readersAndWorkers, "master"];
const joinedHosts: Roles = ["master", "worker", "gateway", "mount", "admin"];

const methodRoles: Record<keyof typeof masterApi, Roles> = {
  status: members,
  clusterHistory: members,
  otherLeader: members,
  natsLogin: members,
  whoami: [...members, "notifier"],
  ownProblems: members,

  resolve: readersAndWorkers,
  layout: readersAndWorkers,
  workerChanges: readersAndWorkers,

  openSession: readers,
  keepSession: readers,
  closeSession: readers,
  mutate: readers,
  lookup: readers,
  resolveFiles: readers,
  openDataSet: readers,
  generations: readers,
  useGenerations: readers,
  checkIndex: readersAndWorkers,
  locateIndexed: readers,
  describeIndexed: readers,
  generationParts: workers,
  getStatus: readers,
  isWithin: readers,
  getXattr: readers,
  listXattrs: readers,
  testLock: readers,
  sessionLocks: readers,
  directoryLeases: readers,
  leaseDirectory: readers,
  list: readers,
  pathOf: readers,
  prefetch: readers,
  renewBlockToken: readers,
  workers: readers,
  mounts: readers,
  pendingWritebackOps: readers,
  pendingChanges: readers,
  writebackAt: readers,
  writebackWait: readers,
  writebackBacklog: readers,
  persistProgress: readers,
  syncDirectory: readers,
  syncName: readers,
  subdirectories: readers,
  syncInterval: readers,
  statFs: readers,
  getUpload: readers,
  listUploads: readers,
  treeOps: readers,
  usageOf: readers,
  policyOf: readers,
  recover: readers,
  subscribe: readers,
  confirmFeed: readers,

  free: writers,
  checkName: writers,
  observeNames: writers,
  awaitConditional: writers,
  reservationToken: writers,
  spaceOutlook: writers,
  stageUnnamed: writers,
  stageSealed: writers,

  problems: viewers,
  listTrash: viewers,
  cacheStates: viewers,
  cacheUsage: admins,
  underReplicatedPaths: viewers,
  unpersistedOn: viewers,
  ttlClock: viewers,
  // A master of an old format asks before it drops its unapplied entries (convert-directory.ts).
  clusterMembers: [...viewers, "master"],
  upgradeStatus: viewers,
  lineageOf: viewers,
  inputChanges: viewers,
  syncInputs: viewers,
  outputChanges: viewers,
  findLineage: viewers,
  lineages: viewers,
  lineageManifest: viewers,
  lineageInputs: viewers,
  lineageRuns: viewers,
  findRuns: viewers,
  inspectRun: viewers,
  findRunTag: viewers,
  lineageCode: viewers,
  lineageGraph: viewers,
  jobStatuses: viewers,
  jobLog: viewers,
  keptAttempts: viewers,
  readSaved: viewers,
  watchedAttempts: viewers,
  recoveries: viewers,
  recoveryPlan: viewers,
  recoveryBound: viewers,

  runLineage: users,
  acceptLineage: users,

  writeback: admins,
  conflicts: admins,
  lossImpact: admins,
  dataPolicies: admins,
  policies: admins,
  initCluster: admins,
  addMember: admins,
  removeMember: admins,
  promoteMember: admins,
  replaceMember: admins,
  transferLeadership: admins,
  finalizeUpgrade: admins,
  revokeCertificate: admins,
  revokedCertificates: admins,
  rotateSecret: admins,
  createJoinToken: admins,
  joinTokens: admins,
  revokeJoinToken: admins,
  hosts: admins,
  removeHost: admins,
  backup: admins,
  fsck: admins,
  users: admins,
  createToken: admins,
  createS3Key: admins,

  processes: readers,
  pollRelay: ["admin", "mount", "gateway"],
  reportTraffic: members,
  trafficHistory: members,
  mountTraffic: readers,
  processInfo: admins,
  processCredentials: admins,
  processConfig: admins,
  processLogs: admins,
  processMetrics: admins,
  setLogLevel: admins,
  auditTail: admins,

  beginFlush: adminsAndWorkers,
  flushProgress: adminsAndWorkers,
  dirtyFiles: adminsAndWorkers,
  obsoleteStaging: adminsAndWorkers,
  pinned: adminsAndWorkers,

  registerWorker: workers,
  heartbeat: workers,
  taskResults: workers,
  pollLookups: workers,
  stageOutput: workers,
  checkCached: workers,
  findUnclaimed: workers,
  takeUfsTokens: workers,
  stagedObject: workers,
  jobInputs: workers,
  sourceFiles: workers,
  beginOutputs: workers,
  finishOutputs: workers,
  writeState: workers,
  areReserved: workers,
  handOff: workers,
  mountTargets: workers,
  jobCode: workers,
  keepCheckpoint: workers,

  pollHost: joinedHosts,
  renewCertificate: joinedHosts,
  sharedFiles: ["master"],

  renewToken: ["master"],
  notifyChanges: ["worker", "gateway"],
  freshness: ["master"],
  verifyToken: ["worker", "gateway"],
  tokenKey: ["gateway"],
  findS3Key: ["gateway"],
};

const rolesByMethod = new Map(Object.entries(methodRoles));

export function rolesOfMethod(method: string): Roles {
  return rolesByMethod.get(method) ?? [];
}
