package lockd

import (
	"fmt"
	"os"
	"os/user"
	"strconv"
	"strings"
)

// defaultOwner returns the owner label of this process, which is user@host:pid.
func defaultOwner() string {
	name := strconv.Itoa(os.Getuid()) // A container's user may have no name.
	if current, err := user.Current(); err == nil {
		name = current.Username
	}
	host, err := os.Hostname()
	if err != nil {
		host = "unknown"
	}
	return strings.ToValidUTF8(fmt.Sprintf("%s@%s:%d", name, host, os.Getpid()), "?")
}
