//go:build linux

package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"

	"github.com/pebbledash/pebbledash/benchmarks/about"
	"github.com/pebbledash/pebbledash/benchmarks/record"
	"github.com/pebbledash/pebbledash/pkg/testing/netns"
)

// envInside is set for the process that runs inside the network namespace.
const envInside = "PEBBLEDASH_KUBEMARK_INSIDE"

func main() {
	p, err := parse(os.Args[1:], runtime.GOMAXPROCS(0))
	if errors.Is(err, flag.ErrHelp) {
		return
	}
	code := 0
	switch {
	case err != nil:
	case os.Getenv(envInside) != "":
		err = run(p)
	case p.listsMissing:
		fmt.Println(strings.Join(p.missingPrograms(), " "))
		if lacksRoot(p) {
			fmt.Println("sudo")
		}
	case lacksRoot(p):
		err = errors.New("only root can limit a disk; run.sh calls sudo for you")
	case len(p.missingPrograms()) > 0:
		err = fmt.Errorf("missing -bin %s=PATH; run.sh sets it for you", p.missingPrograms()[0])
	case p.external.endpoints != "":
		err = p.external.lend(func() (err error) {
			// From here on, survive signals, to clean up. Rerun passes Ctrl-C on.
			signal.Notify(make(chan os.Signal, 1), syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGPIPE)
			code, err = enterNamespace(p)
			return err
		})
	default:
		code, err = enterNamespace(p)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "kubemark:", err)
		code = 1
	}
	os.Exit(code)
}

func lacksRoot(p *plan) bool { return p.limitsDisks() && os.Geteuid() != 0 }

// enterNamespace runs this program again in a new network namespace, and returns its exit code.
func enterNamespace(p *plan) (int, error) {
	if p.isTry {
		if err := bequeathListeners(); err != nil {
			return 0, err
		}
	}
	code, err := netns.Rerun(envInside + "=1")
	if errors.Is(err, syscall.EPERM) || errors.Is(err, syscall.EACCES) || errors.Is(err, syscall.ENOSPC) {
		err = fmt.Errorf("%w; %s", err, namespaceAdvice)
	}
	return code, err
}

const namespaceAdvice = "if this machine restricts user namespaces, as Ubuntu does, add SUDO=1 to the make command"

// run is the main function inside the network namespace.
func run(p *plan) (err error) {
	ctx, stop := signal.NotifyContext(context.Background(), netns.StopSignals()...)
	defer stop()
	// Clean up also if Ctrl-C has ended the reader of the output.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	if p.isTry {
		if p.listeners, err = inheritListeners(); err != nil {
			return err
		}
	}
	lock, err := claimFolder(p.dir)
	if err != nil {
		return err
	}
	defer lock.Close()
	defer func() {
		if p.keep {
			fmt.Fprintln(os.Stderr, "logs and data are kept in", p.dir)
			err = errors.Join(err, p.handOver(p.dir))
			return
		}
		err = errors.Join(err, os.RemoveAll(p.dir))
	}()
	if err := netns.RaiseLoopback(); err != nil {
		return fmt.Errorf("cannot bring up the loopback interface: %w; %s", err, namespaceAdvice)
	}
	a, err := describe(ctx, p, os.Args[1:])
	if err != nil {
		return err
	}
	progress := newProgress()
	results := map[string][]*result{}
	for n := range p.turns {
		for _, store := range p.stores {
			dir := filepath.Join(p.dir, fmt.Sprintf("%s-%d", store, n+1))
			if err := os.Mkdir(dir, 0o700); err != nil {
				return err
			}
			r, err := runTurn(ctx, p, store, dir, func(text string) {
				if text != "" && !p.isTry {
					text = fmt.Sprintf("%s, turn %d of %d: %s", store, n+1, p.turns, text)
				}
				progress.show(text)
			})
			progress.done()
			if r != nil {
				results[store] = append(results[store], r)
			}
			if err != nil {
				if len(results) > 0 { // Print the finished turns, but do not save an incomplete run.
					partial := &report{plan: p, about: a, results: results, plannedTurns: p.turns * len(p.stores)}
					p.stores = p.stores[:len(results)]
					_ = partial.show()
				}
				if ctx.Err() != nil {
					return fmt.Errorf("interrupted in turn %d of %s", n+1, store)
				}
				return fmt.Errorf("the benchmark of %s failed (turn %d): %w", store, n+1, err)
			}
			if !p.keep {
				if err := os.RemoveAll(dir); err != nil {
					return err
				}
			}
		}
	}
	a.Finish()
	return publish(p, a, results)
}

// show prints the brief report. For a plain load it also writes the page, which has the rest.
func (r *report) show() error {
	if !r.plan.isPlainLoad() {
		return r.writeBrief(os.Stdout)
	}
	// The page comes first, so that it survives a closed output.
	path, pageErr := r.savePage()
	if pageErr != nil {
		_ = r.write(os.Stdout) // The figures would be lost otherwise.
		return fmt.Errorf("cannot write the page: %w", pageErr)
	}
	if err := r.writeBrief(os.Stdout); err != nil {
		return err
	}
	_, err := fmt.Println("\nAll figures and plots:", path)
	return err
}

// publish shows the report. With -save it also writes the whole report as text, and its charts.
func publish(p *plan, a *about.About, results map[string][]*result) error {
	r := &report{plan: p, about: a, results: results}
	var text bytes.Buffer
	if err := r.write(&text); err != nil {
		return err
	}
	if err := r.show(); err != nil || p.save == "" {
		return err
	}
	base := filepath.Join(p.save, p.name)
	files := map[string][]byte{".txt": text.Bytes()}
	switch {
	case len(p.scenarios) > 0:
		files[".svg"] = r.scenarioChart()
	case p.hasMirror(): // The plots of all results would take it for the ordinary cluster.
	case p.isOrdinary:
		var lines bytes.Buffer
		if err := r.ordinaryRecord().Write(&lines); err != nil {
			return err
		}
		files[record.Suffix] = lines.Bytes()
	case !p.isTry && !p.isSearch:
		var page bytes.Buffer
		if err := r.page(&page, text.String()); err != nil {
			return err
		}
		files[".html"] = page.Bytes()
	}
	if err := os.MkdirAll(p.save, 0o755); err != nil {
		return err
	}
	for extension, content := range files {
		if err := os.WriteFile(base+extension, content, 0o600); err != nil {
			return err
		}
		if err := p.handOver(base + extension); err != nil {
			return err
		}
		fmt.Fprintln(os.Stderr, "kept:", base+extension)
	}
	return nil
}
