# shellcheck shell=bash disable=SC2154,SC2317 # scripts/campaigns/applications sets the variables, and its `check` calls the functions
# Sourced by scripts/campaigns/applications. Follows docs/migration.md and docs/clients.md on a closed ensemble.

replicas=(127.0.0.11 127.0.0.12 127.0.0.13)
closed=$directory/closed
jvm=(java -XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx512m)

# as HOST ARGUMENT…: runs znode with the identity of a host.
as() {
    local file=$closed/$1/etc/znodefs/client.conf
    [ "$1" != admin ] || file=$closed/prod/client.conf
    ZNODE_CONFIG=$file "$programs/znode" "${@:2}"
}
denied() { ! as "$@" 2>"$closed/error" && grep 'not permitted' "$closed/error"; }

# add_host NAME OPTION…
add_host() {
    as admin ensemble add "$closed/prod" "$@" >/dev/null
    join_host "$1"
}
join_host() { ZNODE_CONFIG='' "$programs/znode" ensemble join --root "$closed/$1" "$closed/prod/$1.bundle" >/dev/null; }

start_closed_ensemble() {
    debian_packages default-jdk-headless curl openssl
    [ -n "${BINARIES:-}" ] || build_programs "$PROFILE" --quiet
    programs=${BINARIES:-$(programs_of "$PROFILE")}
    local host
    mkdir "$closed"
    "$programs/znode" ensemble init "$closed/prod" "${replicas[@]}" \
        --client-port "$port" --quorum-port $((port + 1)) --election-port $((port + 2)) >/dev/null
    for host in "${replicas[@]}"; do join_host "$host"; done
    add_host reader
    servers=$(sed -n 's/^servers=//p' "$closed/prod/client.conf")
    start_replicas
}

start_replicas() {
    local host
    for host in "${replicas[@]}"; do
        start "$host" "$programs/znoded" "$closed/$host/etc/znodefs/zoo.cfg"
        echo "${groups[-1]}" >"$closed/$host/pid"
    done
    check "$application: the closed ensemble serves" 60 as admin ensemble status
}

# Prints the address of the leader.
closed_leader() { { as admin ensemble status || true; } | grep --word-regexp leader | grep --only-matching '127\.0\.0\.1[1-3]'; }

kill_closed_leader() {
    local leader
    leader=$(closed_leader) || fail "no leader"
    kill -9 "$(cat "$closed/$leader/pid")"
    has_successor() { closed_leader | grep --invert-match "$leader"; }
    check "$application: new leader after kill -9" 30 has_successor
}

kafka() {
    local jars first=$((port + 10)) node etc
    jars=$(maven_jars kafka-3.9.1 '' org.apache.kafka:kafka{_2.13,-tools}:3.9.1 org.slf4j:slf4j-reload4j:1.7.36)
    printf 'log4j.%s\n' rootLogger=WARN,C appender.C=org.apache.log4j.ConsoleAppender appender.C.target=System.err \
        appender.C.layout=org.apache.log4j.SimpleLayout >"$closed/log4j.properties"
    local run=("${jvm[@]}" -cp "$jars" "-Dlog4j.configuration=file:$closed/log4j.properties")
    local brokers=(--bootstrap-server "127.0.0.1:$first,127.0.0.1:$((first + 1))")
    as admin access /kafka --write kafka >/dev/null 2>&1
    for node in 0 1; do
        add_host "kafka$node" --group kafka
        etc=$closed/kafka$node/etc/znodefs
        openssl pkcs12 -export -in "$etc/host.pem" -out "$etc/host.p12" -passout pass:changeit
        cat >"$closed/kafka$node.properties" <<END
broker.id=$node
listeners=PLAINTEXT://127.0.0.1:$((first + node))
log.dirs=$closed/kafka$node/data
log.cleaner.enable=false
offsets.topic.num.partitions=1
offsets.topic.replication.factor=1
zookeeper.session.timeout.ms=10000
zookeeper.connection.timeout.ms=60000
zookeeper.connect=$servers/kafka
zookeeper.set.acl=false
zookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty
zookeeper.ssl.client.enable=true
zookeeper.ssl.keystore.type=PKCS12
zookeeper.ssl.keystore.location=$etc/host.p12
zookeeper.ssl.keystore.password=changeit
zookeeper.ssl.truststore.type=PEM
zookeeper.ssl.truststore.location=$etc/ca.pem
END
    done
    dies_of_acls() {
        timeout 120 "${run[@]}" kafka.Kafka "$closed/kafka0.properties" --override zookeeper.set.acl=true 2>&1 | tee "$closed/error"
        grep 'NoAuth for' "$closed/error" && grep 'zookeeper.set.acl=false.*rule=/kafka' "$directory"/127.*.log
    }
    check "kafka: a broker that sets ACLs is refused, and the leader logs why" 0 dies_of_acls
    for node in 0 1; do start "kafka$node" "${run[@]}" kafka.Kafka "$closed/kafka$node.properties"; done
    local last_group=${groups[-1]}
    registered() { [ "$(as admin ls /kafka/brokers/ids | xargs)" = "$1" ]; }
    check "kafka: both brokers are registered" 180 registered '0 1'

    topic() { "${run[@]}" org.apache.kafka.tools.TopicCommand "${brokers[@]}" --create --if-not-exists --topic "$1" --replica-assignment 1:0; }
    produce() { seq "$2" "$3" | "${run[@]}" kafka.tools.ConsoleProducer "${brokers[@]}" --topic "$1" --request-required-acks all; }
    has_all() {
        "${run[@]}" org.apache.kafka.tools.consumer.ConsoleConsumer "${brokers[@]}" --topic "$1" --partition 0 --offset earliest \
            --max-messages "$2" --timeout-ms 30000 | cmp - <(seq "$2")
    }
    check "kafka: a topic is created" 60 topic before
    check "kafka: it accepts messages" 0 produce before 1 100
    check "kafka: a user gets SCRAM credentials" 60 "${run[@]}" kafka.admin.ConfigCommand "${brokers[@]}" --alter \
        --entity-type users --entity-name alice --add-config 'SCRAM-SHA-256=[password=secret]'
    check "kafka: brokers may read them" 10 as kafka0 get /kafka/config/users/alice
    check "kafka: other hosts may not" 0 denied reader get /kafka/config/users/alice
    kill_closed_leader
    check "kafka: another topic is created" 90 topic after
    kill -9 -- "-$last_group"
    check "kafka: a broker's registration ends after kill -9" 60 registered 0
    leads_partition() { as admin get /kafka/brokers/topics/before/partitions/0/state | grep '"leader":0'; }
    check "kafka: the other broker takes its partition" 60 leads_partition
    check "kafka: it accepts messages" 0 produce before 101 200
    check "kafka: it has all messages exactly once" 0 has_all before 200
}

solr() {
    local jars first=$((port + 20)) node etc
    jars=$(maven_jars solr-9.9.0 '' org.apache.solr:solr-test-framework:9.9.0)
    as admin access /solr --write solr >/dev/null 2>&1
    as admin create -p /solr/configs/books/solrconfig.xml '<config><luceneMatchVersion>9.12</luceneMatchVersion>
        <schemaFactory class="ClassicIndexSchemaFactory"/><updateHandler><updateLog/></updateHandler>
        <requestHandler name="/select" class="solr.SearchHandler"/></config>' >/dev/null
    as admin create /solr/configs/books/schema.xml '<schema name="books" version="1.7"><uniqueKey>id</uniqueKey>
        <fieldType name="string" class="solr.StrField"/><fieldType name="long" class="solr.LongPointField"/>
        <field name="id" type="string"/><field name="_version_" type="long"/></schema>' >/dev/null
    for node in 0 1; do
        add_host "solr$node" --group solr
        etc=$closed/solr$node/etc/znodefs
        cat >"$closed/solr$node/solr.xml" <<END
<solr><solrcloud><str name="host">127.0.0.1</str><int name="hostPort">$((first + node))</int><str name="hostContext">solr</str>
<int name="zkClientTimeout">10000</int></solrcloud></solr>
END
        start "solr$node" "${jvm[@]}" -cp "$jars" "-DzkHost=$servers/solr" \
            -Dzookeeper.client.secure=true -Dzookeeper.clientCnxnSocket=org.apache.zookeeper.ClientCnxnSocketNetty \
            "-Dzookeeper.ssl.keyStore.location=$etc/host.pem" "-Dzookeeper.ssl.trustStore.location=$etc/ca.pem" \
            scripts/campaigns/closed/Solr.java "$closed/solr$node" $((first + node))
    done
    local last_group=${groups[-1]}

    ask() { curl --silent --show-error --fail-with-body --noproxy '*' --max-time 120 "http://127.0.0.1:$((first + $1))/solr/$2" "${@:3}"; }
    live() { [ "$(as admin ls /solr/live_nodes | wc --lines)" = "$1" ]; }
    index() { ask "$1" 'books/update?commit=true' --header 'Content-Type: application/json' --data "[$(seq --format '{"id":"%g"}' --separator , "$2" "$3")]"; }
    finds() { ask "$1" 'books/select?q=*:*&rows=0' | grep "\"numFound\":$2,"; }
    check "solr: both nodes are live" 240 live 2
    for node in 0 1; do check "solr: node $node answers" 120 ask $node 'admin/collections?action=LIST'; done
    check "solr: a collection with two shards and two replicas is created" 0 \
        ask 0 'admin/collections?action=CREATE&name=books&numShards=2&replicationFactor=2&collection.configName=books&waitForFinalState=true'
    check "solr: the first node accepts documents" 60 index 0 1 100
    check "solr: the second node finds them" 60 finds 1 100
    check "solr: other hosts may not read its state" 0 denied reader get /solr/collections/books/state.json
    kill_closed_leader
    check "solr: the second node accepts documents" 90 index 1 101 200
    kill -9 -- "-$last_group"
    check "solr: a node leaves after kill -9" 60 live 1
    check "solr: the other one leads both shards, and accepts documents" 120 index 0 201 300
    check "solr: it has all documents" 60 finds 0 300
}

migration() {
    local jars old=127.0.0.1:$((port + 30)) host
    jars=$(zookeeper_jars current)
    printf '%s\n' "dataDir=$closed/zookeeper" "clientPort=${old#*:}" clientPortAddress=127.0.0.1 admin.enableServer=false >"$closed/zoo.cfg"
    start zookeeper "${jvm[@]}" -cp "$jars" org.apache.zookeeper.server.ZooKeeperServerMain "$closed/zoo.cfg"
    check "migration: ZooKeeper has data" 60 env ZNODE_CONFIG= "$programs/znode" --servers "$old" create -p /app/password s3cret
    stop_all
    for host in "${replicas[@]}"; do
        mv "$closed/$host/var/lib/znodefs/znodefs-1" "$closed/$host/empty"
        check "migration: $host imports it" 0 "$programs/znoded" import "$closed/zookeeper" "$closed/$host/etc/znodefs/zoo.cfg"
    done
    start_replicas
    check "migration: a reader sees the data" 10 as reader get /app/password
    check "migration: it may not write" 0 denied reader set /app/password other
    add_host app --group app
    check "migration: a rule is set" 10 as admin access /app --write app
    check "migration: its host writes" 10 as app set /app/password new
    check "migration: the reader is excluded" 10 denied reader get /app/password
}

libraries() {
    local jars page=$PWD/docs/clients.md work=$closed/app1/examples
    jars=$(zookeeper_jars current)
    command -v go >/dev/null || debian_packages golang-go
    python_packages "$(grep --only-matching 'kazoo==[0-9.]*' "$page")"
    add_host app1 --group app
    as admin access /app --read all --write app >/dev/null 2>&1
    mkdir "$work"

    # save LANGUAGE FILE: saves an example, with the addresses and files of this ensemble.
    save() {
        local number edits=(-e "s|/etc/znodefs|$closed/app1&|g")
        for number in 1 2 3; do edits+=(-e "s|zk$number:2281|${replicas[number - 1]}:$port|"); done
        sed -n "/^\`\`\`$1\$/,/^\`\`\`\$/p" "$page" | sed -e '1d; $d' "${edits[@]}" >"$work/$2"
    }
    # prints LANGUAGE COMMAND…: whether the command prints the line that the page shows.
    prints() { env --chdir "$work" timeout 300 "${@:2}" | diff - <(grep "^/app/job-.* from $1\$" "$page"); }
    save python example.py
    save java Example.java
    save go main.go
    check "libraries: the example in Python runs" 0 prints Python "$PWD/target/python/bin/python3" example.py
    check "libraries: the example in Java runs" 0 prints Java "${jvm[@]}" -cp "$jars" Example.java
    check "libraries: Go has a module" 0 env --chdir "$work" go mod init example
    check "libraries: Go has the library" 0 env --chdir "$work" go get "$(grep --only-matching 'github.com/go-zookeeper/zk@v[0-9.]*' "$page")"
    check "libraries: the example in Go runs" 0 prints Go go run .
}
