package historycmd

import (
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/undo"
	"github.com/pebbledash/pebbledash/gateway/historyclient"
	"github.com/pebbledash/pebbledash/gateway/objects"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

// undoRun holds the state of one run of "history apply".
type undoRun struct {
	cmd     *cobra.Command
	flags   historyFlags
	targets []target
	history *historyReader
	config  undo.Config
	// These are the values of the flags of the same names.
	dryRun, skipEncrypted, skipMissing, yes bool
	// isRelative is set if --at moves with the clock.
	isRelative bool
}

// isRelative reports whether a moment moves with the clock, as "10 minutes ago" does.
func isRelative(moment string) bool {
	now := time.Now()
	earlier, _ := historyclient.ParseMoment(moment, now) // The command reports an error when it opens the history.
	later, _ := historyclient.ParseMoment(moment, now.Add(time.Second))
	return earlier.GetTime() != later.GetTime()
}

// checkRepetition refuses to revert an earlier undo by a relative time. If the user has repeated a command, its moment may
// now lie between the accident and the first undo.
func (u *undoRun) checkRepetition(plan *undo.Plan) error {
	i := slices.IndexFunc(plan.Steps, func(s *undo.Step) bool { return s.Writes() && s.WasUndone })
	if i < 0 || !u.isRelative {
		return nil
	}
	return fmt.Errorf("nothing was changed, because an undo has written %s since that moment, and this one might put the damage back; "+
		"use the revision that the first undo has printed, or --at=%d to carry out this plan", nameOf(plan.Steps[i].Ref), u.history.head.From)
}

// noteRevision prints the revision that --at has selected, for use in a later run. A relative time such as "10 minutes
// ago" moves with the clock, so a later run could select a state from after the accident.
func (u *undoRun) noteRevision() {
	fmt.Fprintf(u.cmd.ErrOrStderr(), "note: to repeat this undo, or to resume it after an interruption, use --at=%d\n",
		max(u.history.head.GetFrom(), 1))
}

// show writes one line for each object in the plan, followed by the diffs.
func (u *undoRun) show(out io.Writer, plan *undo.Plan) error {
	if plan.IsEmpty() {
		_, err := fmt.Fprintln(out, "Nothing differs.")
		return err
	}
	coloured := display.IsColoured(u.cmd.OutOrStdout(), u.flags.environ)
	table := display.NewTableWriter(out)
	table.Row("PLAN", "OBJECT", "REASON")
	for _, s := range plan.Steps {
		action := s.Action.String()
		reason := terminal.EscapeLine(s.Reason)
		if s.Risk != "" {
			action += " !"
			reason = reason + "; CANNOT BE UNDONE: " + s.Risk
		}
		if coloured && (s.Risk != "" || s.Action == undo.Refuse) {
			reason = display.Colour(reason, display.Red)
		}
		table.Row(action, nameOf(s.Ref), reason)
	}
	table.Section()
	if err := table.Flush(); err != nil {
		return err
	}
	risks := 0
	for _, s := range plan.Steps {
		if !s.Writes() {
			continue
		}
		if s.Risk != "" {
			risks++
		}
		name := nameOf(s.Ref)
		now := "now"
		if s.Before == nil {
			now = "does not exist"
		}
		text, err := objects.Diff(s.Before, s.After, name+"\t"+now, fmt.Sprintf("%s\trevision %d", name, u.history.head.From))
		if err != nil {
			return err
		}
		if err := display.WriteDiff(out, text, coloured); err != nil {
			return err
		}
	}
	_, err := fmt.Fprintf(out, "Plan: %d to create, %d to change, %d refused, %d left alone. %d of the planned changes cannot be undone.\n",
		plan.Count(undo.Create), plan.Count(undo.Update), plan.Count(undo.Refuse), plan.Count(undo.Leave, undo.Follow), risks)
	return err
}

func nameOf(ref undo.Ref) string { return terminal.EscapeLine(ref.String()) }

// confirm asks whether to carry out the plan.
func (u *undoRun) confirm(plan *undo.Plan, server string) error {
	ok, err := display.AskYes(u.cmd, fmt.Sprintf("Create %d objects and change %d at %s?", plan.Count(undo.Create), plan.Count(undo.Update), server))
	if err == nil && !ok {
		return fmt.Errorf("nothing was changed; to apply the plan, run the command again with --at=%d, and confirm it or "+
			"add --yes", u.history.head.From)
	}
	return err
}

// do carries out the plan, and writes a line for each object.
func (u *undoRun) do(plan *undo.Plan) error {
	stderr := u.cmd.ErrOrStderr()
	if plan.Count(undo.Update) > 0 {
		source := ""
		if u.history.backups != nil {
			source = " without --repository"
		}
		fmt.Fprintf(stderr, "note: to revert this undo and get the unwanted changes back, use --at=%d%s\n", u.history.head.To, source)
	}
	bar := display.NewObjectBar(stderr)
	defer bar.Erase()
	done := 0
	total := plan.Count(undo.Create, undo.Update)
	failed := 0
	err := plan.Do(u.cmd.Context(), func(s *undo.Step, err error) {
		bar.Erase()
		switch {
		case err != nil:
			if s.Writes() { // Refused steps are counted below.
				failed++
			}
			fmt.Fprintf(stderr, "%s: %s\n", nameOf(s.Ref), terminal.EscapeLine(err.Error()))
		case s.Action == undo.Create:
			fmt.Fprintln(u.cmd.OutOrStdout(), nameOf(s.Ref), historyclient.Created)
		default:
			fmt.Fprintln(u.cmd.OutOrStdout(), nameOf(s.Ref), historyclient.Changed)
		}
		done++
		bar.Set("writing", min(done, total), total) // done also counts refused steps, but total does not.
	})
	if err != nil {
		return err
	}
	return notRestoredError(failed + plan.Count(undo.Refuse))
}

func notRestoredError(n int) error {
	if n == 0 {
		return nil
	}
	return fmt.Errorf("%d of the objects cannot be restored; see the reasons above", n)
}
