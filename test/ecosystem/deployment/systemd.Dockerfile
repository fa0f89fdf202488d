# A host with systemd and Weir. It is not privileged, so it cannot change the real host's settings.
ARG IMAGE
FROM ${IMAGE}
USER root
RUN apt-get update -qq && apt-get install -y -qq --no-install-recommends systemd dbus \
  && userdel weir && rm -r /var/lib/weir /var/tmp/weir /mnt/weir
ENV container=docker
STOPSIGNAL SIGRTMIN+4
# Docker mounts the container's cgroup read-only. The first path exists only with cgroup v1.
ENTRYPOINT ["sh", "-ec", "mount -o remount,bind,rw /sys/fs/cgroup/systemd || mount -o remount,bind,rw /sys/fs/cgroup; mount --make-rshared /; exec /lib/systemd/systemd"]
