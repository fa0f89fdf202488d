/** The messages between a gateway's primary process and its children, over Node's IPC channel. */
import type { Config } from "../../lib/config/config.ts";
import type { LogLevel } from "../../lib/log-buffer.ts";
import type { MetricSamples } from "../../metrics/registry.ts";
import type { SharedMaps } from "../shared-map.ts";

export type Port = "rest" | "s3";

/** The first message to a child. */
export interface Start {
  readonly kind: "start";
  readonly release: string;
  /** The primary's settings. The file may have changed since it was read. */
  readonly config: Config;
  /** See `Revocations.saved`. */
  readonly revocations: string;
}

/** The primary's instructions to a process, which hold until the next tick. */
export interface Orders {
  /** The process asks the clients of further active connections to reconnect. */
  readonly maxActive: number;
  /** The open requests of all other processes, by uid. */
  readonly requestsElsewhere: ReadonlyMap<number, number>;
}

/** A process's answer to a tick. */
export interface Usage {
  /** The share of the time since the last tick in which the event loop was not idle. */
  readonly busyRatio: number;
  /** Open requests by uid. */
  readonly requests: ReadonlyMap<number, number>;
}

/** Sent whenever a connection arrives or ends, and after each tick. */
export interface Connections {
  readonly kind: "connections";
  readonly isAccepting: boolean;
  /** The counts include the connections up to this one. */
  readonly lastId: number;
  readonly open: number;
  readonly active: number;
}

export interface SharedEntry {
  readonly kind: "shared";
  readonly map: keyof SharedMaps;
  readonly key: string;
  readonly value: string;
}

export type ToChild =
  | Start
  | SharedEntry
  /** Comes with a socket from which nothing has been read. */
  | { readonly kind: "connection"; readonly id: number; readonly port: Port }
  | ({ readonly kind: "tick"; readonly lastId: number; readonly logLevel: LogLevel } & Orders)
  | { readonly kind: "sample" }
  /** Answers `scrape`. The text is undefined after a failure. */
  | { readonly kind: "scraped"; readonly text: string | undefined }
  | { readonly kind: "stop" };

export type ToPrimary =
  | SharedEntry
  | Connections
  | ({ readonly kind: "usage"; readonly residentBytes: number } & Usage)
  /** Answers `sample`, and is a stopping child's last message. */
  | { readonly kind: "samples"; readonly samples: readonly MetricSamples[] }
  /** Asks for the metrics of the whole gateway. */
  | { readonly kind: "scrape" };
