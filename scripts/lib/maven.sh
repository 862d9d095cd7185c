# shellcheck shell=bash
# Sourced by campaigns and benchmarks, after install.sh. Installs Java programs from Maven Central into target/tools.

# The current release of Apache ZooKeeper, and the last one of the line before it.
zookeeper_current=3.10.0 zookeeper_39=3.9.7

# dependency_plugin GOAL OPTION…: runs a goal of Maven's dependency plugin.
dependency_plugin() {
    debian_packages maven >&2
    mvn --batch-mode --quiet "org.apache.maven.plugins:maven-dependency-plugin:3.8.1:$1" "${@:2}" >&2
}

# pom_dependency GROUP:ARTIFACT[:VERSION[:CLASSIFIER]] [XML]: prints an entry of a pom.xml.
pom_dependency() {
    local group artifact version classifier
    IFS=: read -r group artifact version classifier <<<"$1"
    echo "<dependency><groupId>$group</groupId><artifactId>$artifact</artifactId>"
    echo "${version:+<version>$version</version>}${classifier:+<classifier>$classifier</classifier>}${2:-}</dependency>"
}

# maven_jars NAME PARENT ARTIFACT…: installs artifacts with their dependencies, and prints the class path. An artifact without a
# version has the one in the POM PARENT, which may be empty.
maven_jars() {
    local jars=$PWD/target/tools/$1 artifact
    if [ ! -d "$jars" ]; then
        say "installing from Maven Central into target/tools: $1"
        rm -rf "$jars.new"
        mkdir -p "$jars.new"
        {
            echo "<project><modelVersion>4.0.0</modelVersion><groupId>znodefs</groupId><artifactId>$1</artifactId><version>0</version>"
            echo "<dependencyManagement><dependencies>"
            [ -z "$2" ] || pom_dependency "$2" '<type>pom</type><scope>import</scope>'
            echo "</dependencies></dependencyManagement><dependencies>"
            for artifact in "${@:3}"; do pom_dependency "$artifact"; done
            echo "</dependencies></project>"
        } >"$jars.new/pom.xml"
        dependency_plugin copy-dependencies --file "$jars.new/pom.xml" -DoutputDirectory="$jars.new" || fail "cannot install $1"
        mv "$jars.new" "$jars"
    fi
    printf '%s\n' "$jars/*"
}

# Prints the version of the newest release of Apache ZooKeeper.
newest_zookeeper() {
    local temporary name
    temporary=$(mktemp --directory)
    dependency_plugin copy --update-snapshots -Dartifact=org.apache.zookeeper:zookeeper:RELEASE:pom -DoutputDirectory="$temporary" || true
    name=$(ls "$temporary")
    rm -r "$temporary"
    [[ $name =~ ^zookeeper-(.+)\.pom$ ]] || fail "cannot find the newest release of ZooKeeper"
    echo "${BASH_REMATCH[1]}"
}

# zookeeper_jars VERSION: prints the class path of a server. VERSION is a release such as 3.9.7, or 3.9, current or newest.
zookeeper_jars() {
    local version=$1
    case $1 in
        3.9) version=$zookeeper_39 ;;
        current) version=$zookeeper_current ;;
        newest) version=$(newest_zookeeper) || exit ;;
    esac
    [[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+[-.a-zA-Z0-9]*$ ]] || fail "invalid version of ZooKeeper '$1': expected one such as $zookeeper_current, or newest"
    # A server needs libraries that the artifact lists as optional or provided.
    maven_jars "zookeeper-$version" "org.apache.zookeeper:parent:$version" "org.apache.zookeeper:zookeeper:$version" \
        io.netty:netty-{handler,tcnative-boringssl-static} "io.netty:netty-transport-native-epoll::linux-$(uname -m | sed s/aarch64/aarch_64/)" \
        io.dropwizard.metrics:metrics-core org.xerial.snappy:snappy-java commons-cli:commons-cli org.slf4j:slf4j-reload4j:2.0.13
}

# Puts the newest Java of this machine first in PATH, since Debian's default is older and slower.
newest_java() {
    local release
    release=$(grep --no-messages --with-filename '^JAVA_VERSION=' /usr/lib/jvm/*/release | sort --field-separator '"' --key 2 --version-sort | tail --lines 1) || true
    [ -z "$release" ] || PATH=${release%/release:*}/bin:$PATH
    [ "$(java --version | sed -n '1s/^[^ ]* \([0-9]*\).*/\1/p')" -ge 25 ] || say "ZooKeeper is faster with Java 25: install it below /usr/lib/jvm"
}
