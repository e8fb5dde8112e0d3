# The main image: docker build -f Containerfile -t ballast:0.3.0 .    (image/README.md)
ARG RUST=1.100.1
FROM docker.io/library/rust:${RUST}-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends cryptsetup-bin dmsetup e2fsprogs smartmontools xfsprogs
WORKDIR /src
COPY . .
# For `ballast --version`; the build context has no repository.
ARG BALLAST_COMMIT
RUN image/rootfs.sh "$(image/static.sh)" /out

FROM build AS build-nfs
RUN image/sysroot.sh --nfs "$(dpkg --print-architecture)" /sysroot
RUN image/rootfs.sh --nfs /out/usr/local/bin/ballast /out-nfs /sysroot

# The NFS servers of shared volumes: docker build -f Containerfile --target nfs -t ballast-nfs:0.3.0 .
FROM scratch AS nfs
COPY --from=build-nfs /out-nfs /
ENV PATH=/usr/local/bin:/usr/sbin
ENTRYPOINT ["/usr/local/bin/ballast"]

# One static program, and the file system tools that the CSI node plugin runs. There is no shell.
FROM scratch
COPY --from=build /out /
ENV PATH=/usr/local/bin:/usr/sbin
USER 65534:65534
ENTRYPOINT ["/usr/local/bin/ballast"]
