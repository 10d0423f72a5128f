# Image with the statically linked binary and its licenses. Use the directory that contains them as the build context:
#
#   docker build -f packaging/Dockerfile -t primer target/package/static-amd64
#
# See docs/guides/packages.md for how to build the binary and run the image.

# `scratch` has no mkdir or chown, and WORKDIR ownership varies by builder, so directories are set up with COPY --chown.
FROM scratch AS skeleton
WORKDIR /skeleton/run/primer
WORKDIR /skeleton/data
# Some builders create a WORKDIR only when a later step writes a layer.
COPY primer /primer

FROM scratch
# A new named volume inherits the owner of /data.
COPY --from=skeleton --chown=10001:10001 /skeleton/ /
COPY primer /usr/local/bin/primer
COPY LICENSE-APACHE LICENSE-MIT THIRD-PARTY-LICENSES /usr/share/doc/primer/
ENV PATH=/usr/local/bin PRIMER_DATA=/data
# CLI commands run inside the container use this socket and need no password.
ENV PRIMER_LISTENERS__UNIX__OPERATORS__BIND=/run/primer/primer.sock PRIMER_LISTENERS__UNIX__OPERATORS__OPERATORS=true
USER 10001:10001
WORKDIR /data
VOLUME /data
EXPOSE 1883 8883 18083
HEALTHCHECK --interval=30s --start-period=60s CMD ["primer", "health"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["primer"]
# Nothing outside the container can connect until `init` has written /data/primer.toml.
CMD ["serve"]
