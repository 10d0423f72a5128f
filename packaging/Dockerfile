# An image with the program and nothing else. The program is linked statically and made before:
#
#   rustup target add x86_64-unknown-linux-musl && apt install musl-tools
#   cargo build --profile dist --target x86_64-unknown-linux-musl -p primer-daemon
#   docker build -f packaging/Dockerfile -t primer target/x86_64-unknown-linux-musl/dist
#   docker run -p 1883:1883 -v primer:/data primer
#
# In a container nobody is "this machine", so it listens on all addresses; say who may come in:
#   docker run ... -v ./passwords:/passwords:ro -e PRIMER_ACCESS__PASSWORD_FILE=/passwords primer
#
# The dashboard and the metrics, with a sign-in link in `docker logs`:
#   docker run ... -p 127.0.0.1:18083:18083 -e PRIMER_HTTP__BIND=:18083 primer
FROM scratch
COPY primer /primer
# Any number will do; /data belongs to it when the volume is new.
USER 10001:10001
WORKDIR /data
VOLUME /data
ENV PRIMER_DATA=/data
EXPOSE 1883
STOPSIGNAL SIGTERM
ENTRYPOINT ["/primer"]
CMD ["serve", "--bind", "0.0.0.0"]
