package server

import (
	"errors"
	"os"
	"os/exec"
	"runtime"
	"syscall"
)

// process is one run of the program.
type process struct {
	cmd *exec.Cmd
	log *logFile

	// exited is closed after the process has exited. By then, all output is in the log and the state field is set.
	exited chan struct{}
	state  *os.ProcessState
}

// startProcess starts the program and returns without waiting for anything.
func startProcess(path string, args, env []string, logPath string, line func([]byte)) (*process, error) {
	log, err := openLog(logPath, line)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(path, args...)
	cmd.Env = env
	cmd.Stdout, cmd.Stderr = log, log // One writer gives both streams the same pipe, which keeps their order.
	cmd.SysProcAttr = dieWithParent()
	p := &process{cmd: cmd, log: log, exited: make(chan struct{})}
	started := make(chan error)
	go p.run(started)
	if err := <-started; err != nil {
		return nil, errors.Join(err, log.Close())
	}
	return p, nil
}

// run starts the process and waits for it to exit. It sends the result of cmd.Start to startErr.
func (p *process) run(startErr chan<- error) {
	runtime.LockOSThread() // Keep this thread alive, because the child is set up to die with it (Pdeathsig).
	defer runtime.UnlockOSThread()
	if err := p.cmd.Start(); err != nil {
		startErr <- err
		return
	}
	startErr <- nil
	// Ignore the error: ProcessState has the same information.
	_ = p.cmd.Wait()
	p.state = p.cmd.ProcessState
	_ = p.log.Close()
	close(p.exited)
}

// signal sends sig. It returns nil if the process has already exited.
func (p *process) signal(sig os.Signal) error {
	err := p.cmd.Process.Signal(sig)
	if errors.Is(err, os.ErrProcessDone) || errors.Is(err, syscall.ESRCH) {
		return nil
	}
	return err
}

// kill sends SIGKILL and waits until the process has exited.
func (p *process) kill() error {
	if err := p.signal(syscall.SIGKILL); err != nil {
		return err
	}
	<-p.exited
	return nil
}
