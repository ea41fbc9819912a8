#!/bin/bash
# The container runtime: crun without cgroups.
#
# With a cgroup, all processes of a container end with it, also if it shares the node's process
# namespace. Here they are found by their root directory.
if [[ " $* " == *" delete "* || " $* " == *" kill --all "* ]]; then
    for word; do
        root=/run/containerd/io.containerd.runtime.v2.task/k8s.io/$word/rootfs
        [[ -e $root ]] || continue
        for process in /proc/[0-9]*; do
            [[ $process/root -ef $root ]] && kill -KILL "${process#/proc/}" 2>/dev/null
        done
    done
fi
exec crun --cgroup-manager=disabled "$@"
