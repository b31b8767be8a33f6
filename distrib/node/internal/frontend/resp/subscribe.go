package resp

import (
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const (
	switchChannel = "+switch-master"
	// maxSubscriptions limits the channels and patterns of one connection.
	maxSubscriptions = 64

	errTooManySubscriptions command.Error = "ERR a connection may have at most 64 subscriptions"
	errNotSentinelChannel   command.Error = "ERR subscriptions are out of scope: Cambium supports only Sentinel's channels, such as " + switchChannel
)

// sentinelChannels lists the channels on which Redis Sentinel publishes. This server publishes only
// on switchChannel. node-redis also subscribes to that name without its sign.
var sentinelChannels = strings.Fields(`+switch-master switch-master __sentinel__:hello
	+sdown -sdown +odown -odown +tilt -tilt +reboot +monitor -monitor +set +reset-master +new-epoch
	+slave +sentinel -dup-sentinel +sentinel-address-switch +role-change -role-change
	+try-failover +vote-for-leader +elected-leader +selected-slave +promoted-slave +no-good-slave
	+convert-to-slave +fix-slave-config +slave-reconf-sent +slave-reconf-inprog +slave-reconf-done
	+failover-detected +failover-state-select-slave +failover-state-send-slaveof-noone
	+failover-state-wait-promotion +failover-state-reconf-slaves +failover-end +failover-end-for-timeout`)

// subscription is a channel, or a pattern of channels.
type subscription struct {
	name      string
	isPattern bool
}

func (s subscription) matches(channel string) bool {
	if s.isPattern {
		return command.MatchGlob([]byte(s.name), []byte(channel))
	}
	return s.name == channel
}

// subscriber is a connection with at least one subscription.
type subscriber struct {
	caller        *certs.Identity // nil without TLS
	subscriptions []subscription
}

// subscribe returns the handler of SUBSCRIBE or PSUBSCRIBE.
func subscribe(name string, isPattern bool) handler {
	return handler{arity: -2, whileSubscribed: true, run: func(c *conn, args [][]byte) (command.Reply, error) {
		next, confirmations := slices.Clone(c.subscriptions), command.Pushes()
		for _, arg := range args {
			s := subscription{string(arg), isPattern}
			if len(arg) > maxNameBytes || !slices.ContainsFunc(sentinelChannels, s.matches) {
				return command.Null, errNotSentinelChannel
			}
			if !slices.Contains(next, s) {
				next = append(next, s)
			}
			confirmations.Items = append(confirmations.Items, confirmation(name, command.Bulk(arg), len(next)))
			if len(next) > maxSubscriptions || len(confirmations.Items) > maxSubscriptions {
				return command.Null, errTooManySubscriptions
			}
		}
		c.setSubscriptions(next, confirmations)
		return command.Pushes(), nil
	}}
}

// unsubscribe returns the handler of UNSUBSCRIBE or PUNSUBSCRIBE.
func unsubscribe(name string, isPattern bool) handler {
	return handler{arity: -1, whileSubscribed: true, run: func(c *conn, args [][]byte) (command.Reply, error) {
		if len(args) > maxSubscriptions {
			return command.Null, errTooManySubscriptions
		}
		if len(args) == 0 {
			for _, s := range c.subscriptions {
				if s.isPattern == isPattern {
					args = append(args, []byte(s.name))
				}
			}
		}
		next, confirmations := slices.Clone(c.subscriptions), command.Pushes()
		for _, arg := range args {
			next = slices.DeleteFunc(next, func(s subscription) bool { return s == subscription{string(arg), isPattern} })
			confirmations.Items = append(confirmations.Items, confirmation(name, command.Bulk(arg), len(next)))
		}
		if len(args) == 0 {
			confirmations.Items = append(confirmations.Items, confirmation(name, command.Null, len(next)))
		}
		c.setSubscriptions(next, command.Pushes()) // no message may follow the confirmations
		return confirmations, nil
	}}
}

func confirmation(name string, channel command.Reply, subscriptions int) command.Reply {
	return command.Array(command.Text(name), channel, command.Int(int64(subscriptions)))
}

// setSubscriptions replaces the connection's subscriptions. It sends confirmations ahead of any
// message for the new ones.
func (c *conn) setSubscriptions(list []subscription, confirmations command.Reply) {
	c.subscriptions = list
	s := c.server
	s.mu.Lock()
	defer s.mu.Unlock()
	c.pipeline.push(confirmations)
	if len(list) == 0 {
		delete(s.subscribers, c)
	} else {
		s.subscribers[c] = &subscriber{c.caller, list}
	}
}

// onlyReceivesMessages reports whether the client cannot tell an ordinary reply from a message.
func (c *conn) onlyReceivesMessages() bool { return c.protocol == 2 && len(c.subscriptions) > 0 }

// replyToSubscriber answers a command without handler.whileSubscribed, if onlyReceivesMessages.
func replyToSubscriber(name string, args [][]byte) command.Reply {
	if name != "ping" {
		return command.Errorf("ERR Can't execute '%.64s': only (P)SUBSCRIBE, (P)UNSUBSCRIBE, PING, QUIT and RESET are allowed in this context", name).Reply()
	}
	switch len(args) {
	case 0:
		return command.Array(command.Text("pong"), command.Text(""))
	case 1:
		return command.Array(command.Text("pong"), command.Bulk(args[0]))
	}
	return command.ArityError(name).Reply()
}

// publish sends a message to the subscribers of a channel. s.mu must be held.
func (s *Server) publish(channel, message string) {
	text := command.Text
	for c, subscriber := range s.subscribers {
		if subscriber.caller != nil && s.opts.Security.CheckRevoked(subscriber.caller) != nil {
			continue
		}
		for _, to := range subscriber.subscriptions {
			switch {
			case !to.matches(channel):
			case to.isPattern:
				c.pipeline.push(command.Pushes(command.Array(text("pmessage"), text(to.name), text(channel), text(message))))
			default:
				c.pipeline.push(command.Pushes(command.Array(text("message"), text(channel), text(message))))
			}
		}
	}
}
