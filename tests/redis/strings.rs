//! The commands for strings.

use crate::twin::Twin;

#[test]
#[ignore = "needs redis-server"]
fn random_commands_get_the_replies_of_redis() {
    Twin::start().rounds(2, 5, |twin, dice| twin.same(&dice.fill("GET a|b", &[])));
}
