package inspectcmd

import (
	"context"
	"fmt"
	"io"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/storage/inspect"
	"github.com/pebbledash/pebbledash/storage/mvcc"
)

// MaxDamage is the maximum number of damage reports to print. The limit applies separately to each group, the history,
// and the rest of the directory.
const MaxDamage = 20

// NewVerify returns the "verify" command.
func NewVerify() *cobra.Command {
	cmd := NewDataDirCommand("verify", "Check a stopped member's data directory for damage", []string{"DATA_DIR"}, nil,
		func(cmd *cobra.Command, dir *inspect.Dir, out io.Writer, _ string, args []string) error {
			return verify(cmd.Context(), dir, out, args[0])
		})
	cmd.Long = `Reads the whole data directory of a stopped member, including the history, and changes nothing.
It verifies the checksums of all tables. It also checks that the key versions, the revision index,
the leases, the counters, the raft logs and the applied state are consistent with each other.
The exit code is 1 if anything is damaged, or could not be checked.`
	return cmd
}

func verify(ctx context.Context, dir *inspect.Dir, out io.Writer, path string) error {
	damaged := 0
	unfinished := false
	damageByGroup := map[string]int{}
	var failed error
	line := func(format string, args ...any) {
		if failed == nil {
			_, failed = fmt.Fprintf(out, format+"\n", args...)
		}
	}
	err := dir.Verify(ctx, func(d inspect.Damage) {
		damaged++
		if damageByGroup[d.Group]++; damageByGroup[d.Group] > MaxDamage {
			return
		}
		if d.Group != "" {
			line("damaged: group %s: %s", d.Group, d.Description)
		} else {
			line("damaged: %s", d.Description)
		}
	}, func(v inspect.VerifyResult) {
		printHidden(line, "damaged: group "+v.Name, damageByGroup[v.Name])
		state := "ok"
		if v.Damaged > 0 {
			state = "damaged"
		} else if v.PartlyApplied {
			state = "not checked"
			unfinished = true
		}
		line("group %s: %d keys, %d versions, %d bytes at revision %d; log entries %d to %d (%d not applied); status: %s",
			v.Name, v.Rows.Keys, v.Rows.Versions, v.Rows.Bytes, v.Revision, v.First, v.Last, v.Unapplied(), state)
	})
	printHidden(line, "damaged", damageByGroup[""])
	if err != nil {
		return err
	}
	if damaged > 0 {
		return fmt.Errorf("data directory %s is damaged (see above): %s", path, inspect.Advice())
	}
	if unfinished {
		return fmt.Errorf("no damage was found, but some groups could not be checked: %w", mvcc.ErrPartlyApplied)
	}
	history, err := verifyHistory(ctx, dir, line)
	if err != nil {
		return err
	}
	if history > 0 {
		return fmt.Errorf("the history in %s is damaged (see above), but all other data is intact; remove %s, and the member will start a new history", path, filepath.Join(path, "history"))
	}
	line("ok")
	return failed
}

// verifyHistory verifies the history in dir, and prints the result. It returns the number of faults found.
func verifyHistory(ctx context.Context, dir *inspect.Dir, line func(string, ...any)) (damaged int, err error) {
	v, exists, err := dir.VerifyHistory(ctx, func(damage string) {
		if damaged++; damaged <= MaxDamage {
			line("damaged: history: %s", damage)
		}
	})
	printHidden(line, "damaged: history", damaged)
	switch {
	case err != nil || !exists:
	case damaged > 0:
		line("history: damaged")
	case v.Versions == 0:
		line("history: no versions: ok")
	default:
		line("history: %d versions since %s, %d bytes, %d on disk: ok", v.Versions, v.Oldest.UTC().Format(time.RFC3339), v.Bytes, v.Disk)
	}
	return damaged, err
}

// printHidden prints the number of problems beyond MaxDamage, if there are any.
func printHidden(line func(string, ...any), label string, problems int) {
	if problems > MaxDamage {
		line("%s: %d more problems are not shown", label, problems-MaxDamage)
	}
}
