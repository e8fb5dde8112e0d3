# shellcheck shell=bash
# Follows the task pages of the manual, and compares each command's output with the page. Source this after scenario.sh.
# The commands run in a directory that has the repository's charts/, examples/ and scripts/.

ROOT=$(realpath "$K8S_DIR/../..")
readonly ROOT READER=$SCRATCH/reader
mkdir "$READER"
ln -s "$ROOT/charts" "$ROOT/examples" "$ROOT/scripts" "$READER"
ln -s "$STATE/ballast-program" "$READER/kubectl-ballast"
PATH=$READER:$PATH

transcript() { (cd "$ROOT/docs" && "$K8S_LIB/transcript.py" "$@"); }

# Runs the transcripts under a heading, or only the numbered one. Each SHOWN in them is replaced with REAL.
follow() { # page heading [number] [SHOWN=REAL...]
  local page=$1 heading=$2 number='' options=() argument
  for argument in "${@:3}"; do
    if [[ $argument == *=* ]]; then options+=(--replace "$argument"); else number=$argument options+=(--block "$argument"); fi
  done
  check "$page: $heading${number:+, $number}" run_transcripts "$page" "$heading" "${options[@]}"
  [ -z "${TRANSCRIPT_RECORD:-}" ] || cat "$SCRATCH/transcript"
  transcript --list "$page" | awk -F '\t' -v heading="$heading" -v number="$number" \
    '$2 == heading && (number == "" || $3 == number)' >>"$SCRATCH/followed"
}
run_transcripts() { # page heading option...
  (cd "$READER" && "$K8S_LIB/transcript.py" "${@:3}" "$ROOT/docs/$1" "$2") 2>&1 | tee "$SCRATCH/transcript"
}
all_were_followed() { # page...
  diff <(transcript --list "$@" | sort -u) <(sort -u "$SCRATCH/followed")
}

# Only the guests can mount volumes, which the manual's manifests do not know.
run_pods_on_guests() { kubectl annotate --overwrite namespace "$1" scheduler.alpha.kubernetes.io/node-selector=ballast.test/kind=uml; }

# The walkthrough's pools, and its class with further parameters. Source ballast.sh and csi.sh first.
prepare_site() { # [parameter...]
  NS=default
  check "the chart installs" install_ballast --set ndm.sparse.size=$((8 << 30))
  eventually 90 "the nodes have devices" devices_are_there "$CSI_POOL_COUNT"
  { cat "$ROOT/examples/csi-storageclass.yaml"; printf '  %s\n' "$@"; } >"$SCRATCH/class.yaml"
  check "pools and a class" kubectl apply -f "$ROOT/examples/storagepoolclaim-sparse.yaml" -f "$SCRATCH/class.yaml"
  eventually 180 "the pools are healthy" pools_are_healthy 3
  eventually 120 "the node plugin is registered" csi_nodes_are_registered
  check "pods run on the guest" run_pods_on_guests default
}

# An idle stand-in for the Deployment of examples/csi-mysql.yaml. Scenarios 38 and 78 use a real MySQL.
database_stand_in() {
  csi_pod mysql mysql-data | kubectl create --dry-run=client -o json -f - | jq '{
    apiVersion: "apps/v1", kind: "Deployment", metadata,
    spec: {
      strategy: {type: "Recreate"}, selector: {matchLabels: {app: "mysql"}},
      template: {metadata: {labels: {app: "mysql"}}, spec}
    }}' | kubectl apply -f -
}
database_claim() { CLASS=cstor-csi csi_claim mysql-data 1Gi | kubectl apply -f -; }
database_runs() { pods_are_ready default app=mysql 1; }
write_row() { in_pod deployment/mysql "echo $1 >>/data/rows; sync"; }
has_rows() { keep_trying 300 database_runs && prints "$*" in_pod deployment/mysql 'xargs </data/rows'; }
