"""A single Kafka node in KRaft mode, from Maven Central. It needs Java and Maven."""

from support.servers.lifecycle import Server, accepts_connections, free_ports, installed, run

VERSION = "4.4.0"
ARTIFACTS = (("org.apache.kafka", "kafka_2.13", VERSION), ("org.slf4j", "slf4j-simple", "1.7.36"))
COORDINATES = "<groupId>{}</groupId><artifactId>{}</artifactId><version>{}</version>"
LOGIN_MODULE = "org.apache.kafka.common.security.plain.PlainLoginModule"


def install(home):
    home.mkdir()
    needs = "".join(f"<dependency>{COORDINATES.format(*artifact)}</dependency>" for artifact in ARTIFACTS)
    project = f"{COORDINATES.format('ffd', 'kafka-for-tests', 0)}<dependencies>{needs}</dependencies>"
    (home / "pom.xml").write_text(f"<project><modelVersion>4.0.0</modelVersion>{project}</project>")
    run("mvn", "--batch-mode", "--quiet", "dependency:copy-dependencies", "-DoutputDirectory=lib", cwd=home)


def kafka_server(directory, port, *, certificate=None, password=""):
    """Return a `Server`. With a certificate, it uses TLS and admits only the user `ffd` with the password."""
    home = installed("kafka", f"lib/kafka_2.13-{VERSION}.jar", install)
    controller, internal = (f"127.0.0.1:{free}" for free in [each for each in free_ports(3) if each != port][:2])
    protocol = "SASL_SSL" if certificate else "PLAINTEXT"
    properties = {
        "node.id": 1,
        "process.roles": "broker,controller",
        "listeners": f"CLIENT://127.0.0.1:{port},INTERNAL://{internal},CONTROLLER://{controller}",
        "listener.security.protocol.map": f"CLIENT:{protocol},INTERNAL:PLAINTEXT,CONTROLLER:PLAINTEXT",
        "inter.broker.listener.name": "INTERNAL",
        "controller.listener.names": "CONTROLLER",
        "controller.quorum.voters": f"1@{controller}",
        "broker.session.timeout.ms": 4_000,  # a restarted broker waits for its old session to expire
        "broker.heartbeat.interval.ms": 500,
        "log.dirs": directory / "data",
        "auto.create.topics.enable": "false",
    }
    if certificate:
        properties |= {
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": certificate,
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.client.plain.sasl.jaas.config": f'{LOGIN_MODULE} required user_ffd="{password}";',
        }
    directory.mkdir(parents=True, exist_ok=True)
    config = directory / "server.properties"
    config.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))
    java = ["java", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-cp", home / "lib" / "*"]
    run(*java, "kafka.tools.StorageTool", "format", "--cluster-id", "MDEyMzQ1Njc4OWFiY2RlZg", "--config", config)
    return Server([*java, "kafka.Kafka", config], directory, lambda: accepts_connections(port))
