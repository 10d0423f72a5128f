# An image with the statically linked program and its licences. The build context is the directory of these:
#
#   docker build -f packaging/Dockerfile -t primer target/package/static-amd64
#
# docs/guides/packages.md shows how to build the program and run the image.

# There is no mkdir or chown here, and the owner of a new WORKDIR depends on the builder. COPY --chown does not.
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
# Commands in the container use this socket, and need no password.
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
