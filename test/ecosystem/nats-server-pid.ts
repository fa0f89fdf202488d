/** A shell expression for the pid of the NATS server in a container. The image has no pgrep. */
export const natsServerPid = "$(grep -lsx nats-server /proc/[0-9]*/comm | cut -d/ -f3)";
