# shellcheck shell=bash
# MongoDB and MySQL images, and the Python environment of their client, all from conda-forge.

source "$K8S_DIR/../../scripts/conda.sh"

readonly DATABASE_CACHE=$K8S_CACHE/databases
readonly CLIENT_PYTHON=$DATABASE_CACHE/client/bin/python

database_environment() { # name package...
  local prefix=$DATABASE_CACHE/$1
  shift
  [ "$(cat "$prefix/.packages" 2>/dev/null)" != "$*" ] || return 0
  conda_create "$prefix" "$@" || return 1
  echo "$*" >"$prefix/.packages"
}
database_client_install() { database_environment client python=3.12 pymongo=4 pymysql=1; }

# Copies a program and only the libraries that it loads: conda's into /opt, the system's to their own paths.
database_copy_program() { # root environment program
  local prefix=$DATABASE_CACHE/$2 library
  install -D --strip "$prefix/bin/$3" "$1/opt/bin/$3" || return 1
  while read -r library; do
    case $library in
      "$prefix"/*) install -D "$library" "$1/opt/lib/${library##*/}" ;;
      *) install -D "$library" "$1$library" ;;
    esac || return 1
  done < <(ldd "$prefix/bin/$3" | sed -n 's|^[^/]*\(/.*\) (0x.*|\1|p')
}
root_of_mongodb() { # root
  database_environment mongodb mongodb=7.0 && database_copy_program "$1" mongodb mongod
}
root_of_mysql() { # root
  database_environment mysql mysql-server=8.4 && database_copy_program "$1" mysql mysqld &&
    install -D {"$DATABASE_CACHE/mysql","$1/opt"}/lib/plugin/component_reference_cache.so &&
    install -D -m 644 {"$DATABASE_CACHE/mysql","$1/opt"}/share/mysql/english/errmsg.sys || return 1
  # Initialization takes seconds here and minutes in a User-Mode Linux guest.
  "$DATABASE_CACHE/mysql/bin/mysqld" --no-defaults --initialize-insecure --user=root --datadir="$1/opt/empty" \
    --innodb-redo-log-capacity=16M --init-file="$K8S_DIR/workloads/mysql.sql" && chmod -R a+rX "$1/opt/empty"
}

# Builds ENGINE:test and loads it into a node.
database_image_load() { # mongodb|mysql node
  local root=$SCRATCH/$1-root
  root_of_busybox "$root" && "root_of_$1" "$root" && install "$K8S_DIR/workloads/$1.sh" "$root/bin/entrypoint" &&
    image_pack "$root" "docker.io/library/$1:test" "$STATE/images/$1.tar" /bin/entrypoint && image_load "$1" "$2"
}
