/** A process of the pool, and the implementation for the process that runs this code. */
import type { Socket } from "node:net";
import type { Service } from "../service.ts";
import { ActiveConnections } from "./active-connections.ts";
import type { Orders, Port, Usage } from "./messages.ts";

export interface Member {
  /** Numbers of connections; see `ActiveConnections`. */
  readonly open: number;
  readonly active: number;
  /** The answer to the latest tick that was answered. */
  readonly usage: Usage;
  accept(port: Port, socket: Socket): void;
  tick(orders: Orders): void;
}

export const noUsage: Usage = { busyRatio: 0, requests: new Map() };

export class LocalMember implements Member {
  usage = noUsage;
  readonly #service: Service;
  readonly #connections = new ActiveConnections();
  #utilization = performance.eventLoopUtilization();

  constructor(service: Service) {
    this.#service = service;
    for (const { server } of Object.values(service.servers)) this.#connections.watch(server);
  }

  get open(): number {
    const { rest, s3 } = this.#service.servers;
    return rest.connectionCount + s3.connectionCount;
  }

  get active(): number {
    return this.#connections.count;
  }

  accept(port: Port, socket: Socket): void {
    this.#service.servers[port].accept(socket);
  }

  tick({ maxActive, requestsElsewhere }: Orders): void {
    const { admission } = this.#service.gateway;
    admission.openElsewhere = requestsElsewhere;
    this.#connections.max = maxActive;
    this.#connections.sweep();
    const { utilization } = performance.eventLoopUtilization(this.#utilization);
    this.#utilization = performance.eventLoopUtilization();
    this.usage = { busyRatio: utilization, requests: new Map(admission.open) };
  }
}
