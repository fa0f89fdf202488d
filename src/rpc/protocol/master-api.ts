/** The RPC methods of a master. Only the leader accepts writes; others respond with `NotLeader`. */
import { jobFileMethods } from "./lineage/job-files.ts";
import { jobLogMethods } from "./lineage/job-logs.ts";
import { savedFileMethods } from "./lineage/saved-files.ts";
import { multipartMethods } from "./multipart.ts";
import { processApi } from "./process-api.ts";
import { sessionMethods } from "./master/sessions.ts";
import { namespaceMethods } from "./master/namespace.ts";
import { storageMethods } from "./master/storage.ts";
import { pathMethods } from "./master/paths.ts";
import { notificationMethods } from "./notifications.ts";
import { lineageMethods } from "./master/lineage.ts";
import { userMethods } from "./master/users.ts";
import { clusterMethods } from "./master/cluster.ts";
import { monitoringMethods } from "./master/monitoring.ts";
import { workerMethods } from "./master/workers.ts";
import { feedMethods } from "./master/feed.ts";
import { trashMethods } from "./trash.ts";
import { hostMethods } from "./hosts.ts";
import { revocationMethods } from "./revocations.ts";
import { cacheMethods } from "./master/cache.ts";
import { dataSetMethods } from "./master/data-sets.ts";

export const masterApi = {
  ...sessionMethods,
  ...namespaceMethods,
  ...storageMethods,
  ...notificationMethods,
  ...pathMethods,
  ...lineageMethods,
  ...userMethods,
  ...clusterMethods,
  ...feedMethods,
  ...revocationMethods,
  ...hostMethods,
  ...monitoringMethods,
  ...workerMethods,
  ...multipartMethods,
  ...trashMethods,
  ...dataSetMethods,
  ...cacheMethods,
  ...processApi,
  ...jobFileMethods,
  ...jobLogMethods,
  ...savedFileMethods,
} as const;
