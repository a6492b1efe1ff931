package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/connect"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/historycmd"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
)

// A mode is one way in which a command works. Each of the command's flags must be in exactly one of its lists, whose
// names are separated by blanks.
type mode struct {
	// when lists the flags of which any selects the mode. It is empty for the command's last mode.
	when string
	// uses lists the flags that the mode obeys.
	uses string
	// refuses lists the flags that the mode cannot obey.
	refuses string
}

// Lists of flags that several commands share.
const (
	repositoryFlagNames = " repository" + connect.AccessFlagNames
	keepFlagNames       = " keep keep-within keep-hourly keep-daily keep-weekly "
	newMemberFlagNames  = " data-dir wal-dir name initial-cluster initial-cluster-token initial-advertise-peer-urls " +
		"keep-revisions bump-revision mark-compacted skip-existing "
	selectionFlagNames = " namespace all-namespaces etcd-prefix encryption-provider-config "
	fromFlagNames      = " from from-cacert from-cert from-key from-insecure-skip-tls-verify from-user work-dir "
	toFlagNames        = " to to-cacert to-cert to-key to-insecure-skip-tls-verify to-user" + connect.ClientFlagNames

	// narrowingFlagNames must not be empty. An unset variable of the shell would otherwise widen or change the command's work.
	narrowingFlagNames = "namespace etcd-prefix selector to-snapshot discard-line writer"
)

// commandModes returns the modes of all commands that write or delete, by the command's path. The first mode that fits
// applies.
func commandModes() map[string][]mode {
	const (
		restore = repositoryFlagNames + "at line scratch-dir "
		prune   = repositoryFlagNames + keepFlagNames + "discard-line discard-unreadable dry-run "
		verify  = repositoryFlagNames + "scratch-dir against-cluster "
		apply   = connect.ClientFlagNames + selectionFlagNames +
			"kubeconfig context consistency at selector managers dry-run skip-encrypted skip-missing skip-cluster-check yes "
	)
	return map[string][]mode{
		"backup create": {{uses: repositoryFlagNames + connect.ClientFlagNames + "allow-unencrypted full quick max-reuse-age write-out"}},
		"backup follow": {{uses: repositoryFlagNames + connect.ClientFlagNames + keepFlagNames +
			"allow-unencrypted keep-other-lines interval incremental-every full-every max-reuse-age rehearse-every scratch-dir listen-metrics"}},
		"backup keygen": {{uses: "writer"}},
		"backup prune": {
			{when: keepFlagNames, uses: prune + "keep-other-lines"},
			{uses: prune, refuses: "keep-other-lines"},
		},
		"backup rehearse": {{uses: repositoryFlagNames + "scratch-dir line"}},
		"backup restore": {
			{when: "dry-run", uses: restore + "dry-run", refuses: newMemberFlagNames + "namespace to-snapshot etcd-prefix encryption-provider-config"},
			{when: "to-snapshot", uses: restore + "to-snapshot etcd-prefix", refuses: newMemberFlagNames + "dry-run namespace encryption-provider-config"},
			{when: "namespace", uses: restore + "namespace etcd-prefix encryption-provider-config", refuses: newMemberFlagNames + "dry-run to-snapshot"},
			{uses: restore + newMemberFlagNames, refuses: "dry-run namespace to-snapshot etcd-prefix encryption-provider-config"},
		},
		"backup verify": {
			{when: "against-cluster", uses: verify + connect.ClientFlagNames},
			{uses: verify, refuses: connect.ClientFlagNames},
		},
		// Variables also decide how these two commands connect. See historycmd.historyFlags.checkConnection and historycmd.purgeRun.run.
		"history apply": {
			{when: "repository", uses: apply + "repository" + historycmd.BackupFlagNames},
			{uses: apply, refuses: "repository" + historycmd.BackupFlagNames},
		},
		"history purge": {{uses: connect.ClientFlagNames + selectionFlagNames + repositoryFlagNames + "dry-run allow-unmatched yes"}},

		"members recover": {{uses: "dry-run"}},
		"members repair":  {{uses: connect.ClientFlagNames + "dry-run"}},
		"members retire":  {{uses: connect.ClientFlagNames + "dry-run"}},
		"members shrink":  {{uses: connect.ClientFlagNames + "keep timeout settle if-resolves dry-run"}},
		"migrate":         migrateModes(""),
		"migrate abort":   {{uses: toFlagNames + "dry-run"}},
		"migrate finish":  migrateModes("force"),
		"mirror promote":  {{uses: connect.ClientFlagNames + "bump-revision source-lost dry-run yes"}},
		"mirror reset":    {{uses: connect.ClientFlagNames + "dry-run yes"}},
		"quota set":       {{uses: connect.ClientFlagNames + "force"}},
		"quota unset":     {{uses: connect.ClientFlagNames + "force"}},
		"revert":          {{uses: "wal-dir dry-run"}},
		"restore": {
			{when: "join", uses: "id name peers join", refuses: restore + "on skip-hash-check"},
			{when: "at", uses: restore + "id name peers on", refuses: "join skip-hash-check"},
			{uses: "id name peers on skip-hash-check", refuses: restore + "join"},
		},
		"salvage": {
			{when: "in-place", uses: "in-place wal-dir force-new-cluster"},
			{uses: "in-place wal-dir", refuses: "force-new-cluster"},
		},
		// --initial-memory-map-size tunes etcdutl, and changes no result there either.
		"snapshot restore": {{uses: newMemberFlagNames + "skip-hash-check resource-groups etcd-prefix initial-memory-map-size"}},
	}
}

// migrateModes returns the modes of a command that copies, and has the given flags of its own.
func migrateModes(own string) []mode {
	always := fromFlagNames + toFlagNames + own + " allow-open-destination "
	return []mode{
		{when: "resources", uses: always + "resources etcd-prefix", refuses: "from-overrides"},
		{when: "from-overrides", uses: always + "from-overrides etcd-prefix", refuses: "resources"},
		{uses: always, refuses: "resources from-overrides etcd-prefix"},
	}
}

// pathOf returns a command's name with its parents, such as "backup restore".
func pathOf(cmd *cobra.Command) string {
	return strings.TrimPrefix(cmd.CommandPath(), cmd.Root().Name()+" ")
}

// checkMode refuses the flags that a command would not obey.
func checkMode(cmd *cobra.Command) error {
	flags := cmd.Flags()
	modes := commandModes()[pathOf(cmd)]
	if modes == nil {
		return nil
	}
	for name := range strings.FieldsSeq(narrowingFlagNames) {
		// "snapshot restore" takes the members' --etcd-prefix, which selects nothing.
		if flags.Changed(name) && strings.TrimSpace(flags.Lookup(name).Value.String()) == "" && pathOf(cmd) != "snapshot restore" {
			return subcommand.UsageError{Err: fmt.Errorf("--%s must not be empty; give it a value, or leave it out", name)}
		}
	}
	chosen := modes[slices.IndexFunc(modes, func(m mode) bool { return m.when == "" || subcommand.FirstSet(flags, m.when) != "" })]
	refused := subcommand.FirstSet(flags, chosen.refuses)
	if refused == "" {
		return nil
	}
	if chosen.when != "" {
		return subcommand.UsageError{Err: fmt.Errorf("--%s cannot be combined with --%s", subcommand.FirstSet(flags, chosen.when), refused)}
	}
	var needed []string
	for _, m := range modes {
		if slices.Contains(strings.Fields(m.uses), refused) {
			needed = append(needed, strings.Fields(m.when)...)
		}
	}
	return subcommand.UsageError{Err: fmt.Errorf("--%s works only with --%s", refused, strings.Join(needed, " or --"))}
}
