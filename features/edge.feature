@edge
Feature: The public side
  P9: the site is public and the machines' addresses are not. P10: only authorised e-mail addresses reach the
  administration. P12: what is configured survives a reboot.

  Rule: Everybody sees the site, and nobody sees where it is

    @acceptance @P9
    Scenario: The public host serves the site without a login
      Then the public host shows the site's front page to anybody

    @acceptance @P9
    Scenario: No public response contains an address of the origin
      Given an editor who is logged in at the virtual address
      And a post and an image of the editor's
      Then no address of the target shows in what the public side answers

    @acceptance @P9
    Scenario: The connector accepts no incoming connections
      Then the connector's machine listens on no port but that of its administration

    @acceptance @P9
    Scenario: No way leads round the tunnel
      Given a place outside where visitors are
      Then from there the public host answers, and no machine of the target and no virtual address does

    @acceptance @P9
    Scenario: The tunnel leads to the site and to nothing else
      Then the tunnel leads from the public host to the virtual address, and from every other host to nothing

    @acceptance @P9 @P12
    Scenario: The tunnel and the public name are as declared
      Then a build would change nothing about the tunnel and the public name

    @acceptance @P12
    Scenario: The connector starts with its machine
      Given the machine of the connector
      Then the service of each of them runs, and starts at boot

    @drill @P9
    Scenario: The connector's machine is rebooted
      Given visitors and editors at work
      When the connector's machine is rebooted
      Then the public host is there again within the time that the target's timers allow
      And the virtual address is there throughout, unless it is on that machine with a page cache

  Rule: Public forms work, and give administrators no way round Access

    @acceptance @P9
    Scenario: Public forms reach the site
      Given a site with public forms
      Then visitors reach what forms use below the administration's folder

    # Plugins announce each published post to subscribers.
    @disruptive
    Scenario: A post with a password opens for visitors
      Given a site with public forms
      And a post with a password
      Then a visitor of the public host reads it with the right password only

    @acceptance @P10
    Scenario: An administrator's password and cookies achieve nothing outside Access
      Given a login form of its own, as a shop has
      Then the administrator's password and cookies work inside, and not at the public host

    @acceptance
    Scenario: An administrator who has passed Access uses the open paths
      Given the session of a visitor who is logged in
      Then after the site's own login, the dashboard's requests to open paths are accepted

  Rule: The administration is behind a login that only authorised addresses pass

    @acceptance @P10
    Scenario: No spelling of the administration opens without a login
      Then every spelling of the administration leads to the login of Access

    @acceptance @P10
    Scenario: No path of the public host takes a password without Access
      Given right passwords, which the site accepts at its virtual address
      Then the public host refuses every one of them

    @acceptance @P10
    Scenario: Only the declared addresses are admitted, and no longer than declared
      Then the policies before the administration admit the declared addresses and nobody else
      And a login lasts as long as declared

    @acceptance @P10
    Scenario: The login before the administration is as declared
      Given the service token of this suite
      Then a build would change nothing about the login before the administration

    @acceptance @P10
    Scenario: An authorised address gets in by PIN
      Given a mailbox that can be read
      When a visitor asks for the administration with an authorised address and enters the PIN
      Then the site's own login opens for them

    @acceptance @P10
    Scenario: Wrong and used PINs are refused
      Given a mailbox that can be read
      When a visitor asks for the administration with an authorised address
      Then a wrong PIN is refused
      And the right one is accepted once and refused again

    @acceptance @P10
    Scenario: Forged sessions are refused
      Given the session of a visitor who is logged in
      Then the session opens the administration
      But altered, unsigned and self-signed copies of it do not
      And what Access has signed for another purpose does not

    @acceptance @P10
    Scenario: An unauthorised address gets no PIN and cannot tell
      Given a mailbox that can be read
      When two people ask for the administration, one of them with an unauthorised address
      Then only the authorised one gets a PIN
      And both are shown the same page

    # It waits until the unused PIN of the previous scenario is ten minutes old; other features run in that time.
    @acceptance @P10
    Scenario: An expired PIN is refused
      Given a mailbox that can be read
      Then a PIN that has expired is refused

    @acceptance @P10
    Scenario: Programs show a token of their own
      Given the service token of this suite
      Then the service token opens the administration
      But with another secret it does not

  Rule: The public site is kept up to date, which no promise demands

    @acceptance
    Scenario: WordPress has its security updates
      Given a site that can ask for updates
      Then no security update of WordPress is overdue

  Rule: What is declared is the limit

    @acceptance @P10
    Scenario: Inside, the virtual address serves the administration without Access
      Given a virtual address that is open to everybody inside
      Then it shows the site's own login to visitors inside

    @acceptance @P10
    Scenario: Where the environment closes the virtual address, it is closed
      Given a virtual address that is closed to all but declared clients
      Then the connector's machine reaches it and a machine that is no client does not

    @acceptance @P9 @P10
    Scenario: The service and the connector are Cloudflare's own
      Then the service and the connector are Cloudflare's own
